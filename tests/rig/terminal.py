"""Somebody who sits at a host's terminal: reads what a program asks, and types the answers."""

from __future__ import annotations

import fcntl
import os
import pty
import select
import subprocess
import termios
import time
from typing import TYPE_CHECKING

from .process import RigError

if TYPE_CHECKING:
    from .host import Host


def type_answers(host: Host, words: list[str], answers: list[tuple[str, str]], within: float = 120) -> str:
    """Runs a program on a pseudo-terminal of the host, and gives all that was on the screen.

    `answers` are texts to wait for, each with the line that is typed then. A program that asks anything else waits for
    ever, which is an error after `within` seconds.
    """
    ours, theirs = pty.openpty()
    # Ctrl+C is for the program. It would also end nsenter, and so hang the terminal up.
    command = ["env", "--ignore-signal=INT", *map(str, host.entering()), "env", "--default-signal=INT", *map(str, words)]

    def take_terminal() -> None:
        fcntl.ioctl(theirs, termios.TIOCSCTTY, 0)

    program = subprocess.Popen(
        command, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True, preexec_fn=take_terminal
    )
    os.close(theirs)
    screen, seen, left = "", 0, list(answers)
    until = time.monotonic() + within
    try:
        while True:
            ready, _, _ = select.select([ours], [], [], max(0, until - time.monotonic()))
            if not ready:
                raise RigError(f"{' '.join(words)}: not done within {within} s; left to type: {left}\n{screen}")
            try:
                said = os.read(ours, 4096)
            except OSError:  # Linux says so when the last program has closed the terminal
                said = b""
            if not said:
                break
            screen += said.decode(errors="replace").replace("\r\n", "\n")
            while left and (at := screen.find(left[0][0], seen)) >= 0:
                seen = at + len(left[0][0])
                os.write(ours, (left.pop(0)[1] + "\n").encode())
        code = program.wait(10)
    finally:
        program.kill()
        program.wait()
        os.close(ours)
    if code or left:
        raise RigError(f"{' '.join(words)}: exit code {code}; left to type: {left}\n{screen}")
    return screen
