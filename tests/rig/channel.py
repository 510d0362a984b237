"""Both ends of the way into an emulated server: a socket of QEMU outside, and an agent at a virtio port inside, which runs commands.

What must never happen here: a message that a reset of the server has cut off spoils the next one.
"""

import json
import pathlib
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any, BinaryIO

from .process import RigError, wait_for

# For a server that has this package in /opt.
AGENT_UNIT = """\
[Unit]
Requires=dev-virtio\\x2dports-commands.device
After=dev-virtio\\x2dports-commands.device
[Service]
ExecStart=/usr/bin/python3 -m rig.channel /dev/virtio-ports/commands
Environment=HOME=/root
WorkingDirectory=/opt
[Install]
WantedBy=multi-user.target
"""
WRITING = threading.Lock()


class Channel:
    """One of QEMU's sockets, with a JSON object on each line."""

    def __init__(self, path: pathlib.Path) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.unread = b""
        wait_for(f"QEMU listens at {path}", lambda: self.socket.connect_ex(str(path)) == 0, within=60)

    def send(self, message: dict[str, Any]) -> None:
        """The first line feed ends a line that a reset has cut off."""
        self.socket.settimeout(60)
        try:
            self.socket.sendall(f"\n{json.dumps(message)}\n".encode())
        except OSError as error:
            raise RigError(f"QEMU takes no message: {error}") from None

    def messages(self, within: float) -> Iterator[dict[str, Any]]:
        until = time.monotonic() + within
        while (left := until - time.monotonic()) > 0:
            if b"\n" in self.unread:
                line, self.unread = self.unread.split(b"\n", 1)
                try:
                    yield json.loads(line)
                except ValueError:
                    pass  # cut off by a reset
                continue
            self.socket.settimeout(left)
            try:
                received = self.socket.recv(1 << 16)
            except TimeoutError:
                return
            except ConnectionError:
                received = b""
            if not received:
                raise RigError("QEMU has ended")
            self.unread += received


def answer(port: BinaryIO, request: dict[str, Any]) -> None:
    # With env, a missing program is an exit code like any other.
    done = subprocess.run(["env", *request["words"]], stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")
    result = {"id": request["id"], "code": done.returncode, "stdout": done.stdout, "stderr": done.stderr}
    unsent = f"\n{json.dumps(result)}\n".encode()
    with WRITING:
        while unsent:
            unsent = unsent[port.write(unsent) :]


def serve(path: str) -> None:
    """The agent inside the server."""
    with open(path, "r+b", buffering=0) as port:
        unread = b""
        while True:
            received = port.read(1 << 16)
            if not received:
                time.sleep(1)  # nobody is connected
            *lines, unread = (unread + received).split(b"\n")
            for line in lines:
                try:
                    request = json.loads(line)
                except ValueError:
                    continue  # empty, or cut off by a reset
                # A command that hangs must not hold up those that look for the reason.
                threading.Thread(target=answer, args=(port, request)).start()


if __name__ == "__main__":
    serve(sys.argv[1])
