"""Sparse disk images with known content."""

import contextlib
import errno
import os
import random
import subprocess
from collections.abc import Iterator

MIB = 1 << 20
BLOCK = 4096


def make_disk(path: str, size: int, extents: int, extent_bytes: int) -> None:
    """Random extents at equal distances, behind a boot sector."""
    numbers = random.Random(path)
    with open(path, "wb") as file:
        file.truncate(size)
        for number in range(extents):
            os.pwrite(file.fileno(), numbers.randbytes(extent_bytes), size // extents // 4096 * 4096 * number)
        os.pwrite(file.fileno(), b"\x55\xaa", 510)


def change_blocks(path: str, count: int, seed: int) -> None:
    """Overwrites so many of the blocks that have data, but not the first one."""
    numbers = random.Random(seed)
    blocks: list[int] = []
    with open(path, "r+b") as file:
        end = BLOCK
        with contextlib.suppress(OSError):
            while True:
                start = file.seek(end, os.SEEK_DATA)
                end = file.seek(start, os.SEEK_HOLE)
                blocks.extend(range(start, end, BLOCK))
        for offset in numbers.sample(blocks, count):
            os.pwrite(file.fileno(), numbers.randbytes(BLOCK), offset)


@contextlib.contextmanager
def written_by_qemu(path: str) -> Iterator[None]:
    with subprocess.Popen(["qemu-io", "-f", "raw", path], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        assert qemu.stdout and qemu.stdout.read(8) == b"qemu-io>"
        yield


def compare(first: str, second: str) -> None:
    """Reads only where one of the files has data."""
    assert os.path.getsize(first) == os.path.getsize(second), f"{first} and {second} differ in size"
    with open(first, "rb") as one, open(second, "rb") as other:
        for file in (one, other):
            try:
                at = file.seek(0, os.SEEK_DATA)
                while os.pread(one.fileno(), MIB, at) == os.pread(other.fileno(), MIB, at):
                    at = file.seek(at + MIB, os.SEEK_DATA)
                raise AssertionError(f"{first} and {second} differ in the MiB from {at}")
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
