"""Writes an archive of Proxmox's vzdump."""

import hashlib
import struct

CLUSTER, BLOCK = 65536, 4096


def write_vzdump(path: str, conf: str, disk: bytes, with_checksums: bool = True, tpm_state: bytes = b"") -> None:
    """The disk is scsi0. Clusters are in reverse order."""
    drives = {"scsi0": disk} | ({"tpmstate0": tpm_state} if tpm_state else {})

    def sealed(header: bytearray, at: int) -> bytearray:
        if with_checksums:
            header[at : at + 16] = hashlib.md5(header).digest()
        return header

    header = bytearray(12289)
    mapped = "".join(f"#qmdump#map:{drive}:drive-{drive}:ceph:raw:\n" for drive in drives)
    blobs = {2044: "qemu-server.conf\0", 3068: conf + mapped}
    for number, (drive, data) in enumerate(drives.items(), 1):
        blobs[4096 + 32 * number] = f"drive-{drive}\0"
        struct.pack_into(">Q", header, 4104 + 32 * number, len(data))
    for pointer, blob in blobs.items():
        struct.pack_into(">I", header, pointer, len(header) - 12288)
        header += struct.pack("<H", len(blob)) + blob.encode()
    struct.pack_into(">4sI40xIII", header, 0, b"VMA\0", 1, 12288, len(header) - 12288, len(header))
    with open(path, "wb") as file:
        file.write(sealed(header, 32))
        for number, data in enumerate(drives.values(), 1):
            for start in reversed(range(0, len(data), CLUSTER)):
                blocks = {bit: block for bit in range(16) if any(block := data[start + bit * BLOCK :][:BLOCK])}
                extent = struct.pack(">4s2xH32xHxBI464x", b"VMAE", len(blocks), sum(1 << bit for bit in blocks), number, start // CLUSTER)
                file.write(sealed(bytearray(extent), 24) + b"".join(blocks.values()))
