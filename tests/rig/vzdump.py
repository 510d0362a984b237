"""Writes an archive of Proxmox's vzdump with one disk."""

import hashlib
import struct

CLUSTER, BLOCK = 65536, 4096


def write_vzdump(path: str, conf: str, disk: bytes, with_checksums: bool = True) -> None:
    """Its clusters are in reverse order."""

    def sealed(header: bytearray, at: int) -> bytearray:
        if with_checksums:
            header[at : at + 16] = hashlib.md5(header).digest()
        return header

    header = bytearray(12289)
    for pointer, blob in {
        2044: "qemu-server.conf\0",
        3068: f"{conf}#qmdump#map:scsi0:drive-scsi0:ceph:raw:\n",
        4128: "drive-scsi0\0",
    }.items():
        struct.pack_into(">I", header, pointer, len(header) - 12288)
        header += struct.pack("<H", len(blob)) + blob.encode()
    struct.pack_into(">4sI40xIII", header, 0, b"VMA\0", 1, 12288, len(header) - 12288, len(header))
    struct.pack_into(">Q", header, 4136, len(disk))
    with open(path, "wb") as file:
        file.write(sealed(header, 32))
        for start in reversed(range(0, len(disk), CLUSTER)):
            blocks = {bit: block for bit in range(16) if any(block := disk[start + bit * BLOCK :][:BLOCK])}
            extent = struct.pack(">4s2xH32xHxBI464x", b"VMAE", len(blocks), sum(1 << bit for bit in blocks), 1, start // CLUSTER)
            file.write(sealed(bytearray(extent), 24) + b"".join(blocks.values()))
