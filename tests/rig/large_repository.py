"""Fills a repository with the index, the trees and the backups of many VMs. Their data packs are sparse files, so they can't be read."""

import base64
import hashlib
import json
import os
import random
import struct
import time
import uuid
from pathlib import Path
from typing import Any

import zstandard
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from .disks import MIB
from .process import command

CHUNKS_PER_PART = 1024
CHUNKS_PER_PACK = 32
PARTS_PER_INDEX = 20
DAY = 86_400


class Filler:
    """Writes restic's format 2."""

    def __init__(self, folder: Path, key_file: str) -> None:
        self.folder = folder
        self.numbers = random.Random(1)
        self.packs: list[str] = []
        key = json.loads(command("restic", "-q", "--no-cache", "--no-lock", "-r", folder, "-p", key_file, "cat", "masterkey"))
        self.cipher = algorithms.AES(base64.b64decode(key["encrypt"]))
        self.nonce_cipher = algorithms.AES(base64.b64decode(key["mac"]["k"]))
        self.mac_key = base64.b64decode(key["mac"]["r"])

    def seal(self, plain: bytes) -> bytes:
        nonce = os.urandom(16)
        text = Cipher(self.cipher, modes.CTR(nonce)).encryptor().update(plain)
        mask = Cipher(self.nonce_cipher, modes.ECB()).encryptor().update(nonce)
        return nonce + text + Poly1305.generate_tag(self.mac_key + mask, text)

    def save(self, kind: str, document: str) -> None:
        content = self.seal(b"\x02" + zstandard.compress(document.encode(), 1))
        (self.folder / kind / hashlib.sha256(content).hexdigest()).write_bytes(content)

    def pack_file(self, name: str) -> Path:
        path = self.folder / "data" / name[:2] / name
        path.parent.mkdir(exist_ok=True)
        return path

    def tree(self, nodes: list[dict[str, Any]]) -> str:
        """It gets a pack of its own."""
        plain = json.dumps({"nodes": nodes}).encode()
        digest = hashlib.sha256(plain)
        blob = self.seal(zstandard.compress(plain, 1))
        header = self.seal(struct.pack("<BII", 3, len(blob), len(plain)) + digest.digest())
        content = blob + header + struct.pack("<I", len(header))
        name = hashlib.sha256(content).hexdigest()
        self.pack_file(name).write_bytes(content)
        entry = {"id": digest.hexdigest(), "type": "tree", "offset": 0, "length": len(blob), "uncompressed_length": len(plain)}
        self.packs.append(json.dumps({"id": name, "blobs": [entry]}))
        return digest.hexdigest()

    def part(self) -> str:
        chunks = [self.numbers.randbytes(32).hex() for _ in range(CHUNKS_PER_PART)]
        for first in range(0, CHUNKS_PER_PART, CHUNKS_PER_PACK):
            name = self.numbers.randbytes(32).hex()
            with self.pack_file(name).open("wb") as file:
                file.truncate(CHUNKS_PER_PACK * MIB + 4096)
            blobs = ",".join(
                f'{{"id":"{chunk}","type":"data","offset":{position * MIB},"length":{MIB},"uncompressed_length":{MIB}}}'
                for position, chunk in enumerate(chunks[first : first + CHUNKS_PER_PACK])
            )
            self.packs.append(f'{{"id":"{name}","blobs":[{blobs}]}}')
        return self.tree([{"name": "data", "type": "file", "size": CHUNKS_PER_PART * MIB, "content": chunks}])

    def save_index(self) -> None:
        self.save("index", f'{{"packs":[{",".join(self.packs)}]}}')
        self.packs = []

    def add_vm(self, number: int, gib: int, backups: int) -> None:
        parts = []
        for position in range(gib):
            parts.append({"name": f"{position:06}", "type": "dir", "subtree": self.part()})
            if (position + 1) % PARTS_PER_INDEX == 0 and position + 1 < gib:
                self.save_index()
        root = self.tree([{"name": "disk0", "type": "dir", "subtree": self.tree(parts)}])
        self.save_index()
        name = f"filler{number}"
        for age in range(1, backups + 1):
            tags = ["pvc", f"subject=vm/{name}", f"uid={uuid.UUID(int=number + 1)}", "cluster=other", "plan=nightly"]
            tags += [f"disk0={name}:vms:{gib << 30}", f"mark0={uuid.UUID(int=1 << 64 | number)}:copy-{number}{age}:0"]
            when = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - age * DAY - number))
            self.save("snapshots", json.dumps({"time": when, "tree": root, "paths": ["/"], "hostname": name, "tags": tags}))
