"""Serves an image of a full pool to one NBD client, which can only read.

librbd registers a RADOS watch when it opens an image. A watch is a write operation, so QEMU blocks on a full pool. This server sets
FULL_TRY, with which Ceph accepts writes that use no space. It does not open the image read-only: without a watch, the image could be
removed during the copy, and reads would return zeroes.
"""

import argparse
import contextlib
import errno
import socket
import struct
from typing import Any

import rados  # type: ignore[import]
import rbd  # type: ignore[import]

FIXED_NEWSTYLE_NO_ZEROES = 3
HAS_FLAGS_READ_ONLY = 3
REPLY_MAGIC = 0x6744_6698
READ = 0
# The client's flags, and its choice of the export without a name.
HANDSHAKE_BYTES = 20
REQUEST = struct.Struct(">6xHQQI")
REPLY = struct.Struct(">IIQ")


def serve(image: Any, client: socket.socket) -> None:
    requests = client.makefile("rb")
    client.sendall(b"NBDMAGICIHAVEOPT" + struct.pack(">H", FIXED_NEWSTYLE_NO_ZEROES))
    requests.read(HANDSHAKE_BYTES)
    client.sendall(struct.pack(">QH", image.size(), HAS_FLAGS_READ_ONLY))
    while request := requests.read(REQUEST.size):
        command, cookie, offset, length = REQUEST.unpack(request)
        data = None
        with contextlib.suppress(rbd.Error):
            if command == READ:
                data = image.read(offset, length) if length else b""
        if data is None or len(data) != length:
            client.sendall(REPLY.pack(REPLY_MAGIC, errno.EIO, cookie))
            return
        client.sendall(REPLY.pack(REPLY_MAGIC, 0, cookie))
        client.sendall(data)


def main() -> None:
    parser = argparse.ArgumentParser()
    for option in ["--conf", "--id", "--keyring", "--socket"]:
        parser.add_argument(option, required=True)
    parser.add_argument("image", help="POOL/IMAGE or POOL/IMAGE@SNAPSHOT")
    arguments = parser.parse_args()
    pool_name, _, path = arguments.image.partition("/")
    name, _, snapshot = path.partition("@")
    settings = {"keyring": arguments.keyring, "rbd_cache": "false", "rbd_atime_update_interval": "0"}
    with rados.Rados(rados_id=arguments.id, conffile=arguments.conf, conf=settings) as cluster, cluster.open_ioctx(pool_name) as pool:
        pool.set_osdmap_full_try()
        with rbd.Image(pool, name, snapshot=snapshot or None) as image, socket.socket(socket.AF_UNIX) as listener:
            listener.bind(arguments.socket)
            listener.listen()
            client, _ = listener.accept()
            with client:
                serve(image, client)


if __name__ == "__main__":
    main()
