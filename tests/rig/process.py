"""Runs programs, among them `pvc`, and waits for conditions."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from .paths import CHECKOUT

if TYPE_CHECKING:
    from .host import Host

TIMEOUT = 900
CLEANUP_SECONDS = 120
T = TypeVar("T")


class RigError(Exception):
    """A command has failed, or a condition was not met in time."""


def command(*words: object, within: float = 60, check: bool = True, text: str = "") -> str:
    """Runs a program of this machine with `text` as its input. Returns its stdout."""
    line = [str(word) for word in words]
    try:
        done = subprocess.run(line, capture_output=True, text=True, timeout=within, input=text, errors="replace")
    except subprocess.TimeoutExpired as error:
        output = ((error.stdout or b"") + (error.stderr or b"")).decode(errors="replace")
        raise RigError(f"not done within {within} s: {' '.join(line)}\n{output}") from None
    if check and done.returncode:
        raise RigError(f"{' '.join(line)}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def run(line: str) -> str:
    """Like `command`, for a line whose words have no spaces."""
    return command(*line.split(), within=TIMEOUT)


def run_script(*words: object, cwd: Path = CHECKOUT, **variables: object) -> None:
    """Runs a long program with our stdout and stderr. After an interruption it gets time to remove what it has started."""
    line = [str(word) for word in words]
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    with subprocess.Popen(line, cwd=cwd, env=environment, stdin=subprocess.DEVNULL, start_new_session=True) as script:
        try:
            if script.wait():
                raise RigError(f"{' '.join(line)}: exit code {script.returncode}")
        finally:
            if script.poll() is None:
                os.killpg(script.pid, signal.SIGTERM)
                try:
                    script.wait(CLEANUP_SECONDS)
                except subprocess.TimeoutExpired:
                    os.killpg(script.pid, signal.SIGKILL)


def pvc(line: str, *words: object, on: "Host | None" = None, text: bool = False, within: int | None = None) -> Any:
    """Runs `pvc` for the local cluster, or on a whole host. Returns its parsed JSON, or with `text` what a user reads.

    `line` is split at spaces; `words` are not.
    """
    arguments = ["--yes", *([] if text else ["-o", "json"]), *line.split(), *words]
    if on:
        output = on.run("pvc", *on.pvc_options, *arguments, within=within or on.pvc_seconds)
    else:
        output = command("pvc", *arguments, within=within or TIMEOUT)
    return output if text else json.loads(output)


def refused(line: str, reason: str) -> None:
    """`pvc` must fail, and name this reason."""
    done = subprocess.run(["pvc", "--yes", *line.split()], capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode, f"not refused: {line}"
    assert reason in done.stderr, f"{line}: {done.stderr}"


def once_allowed(line: str, rule: str, within: float = 300) -> Any:
    """Runs `pvc` as soon as this rule no longer refuses it. Any other error ends the test."""
    deadline = time.monotonic() + within
    while True:
        try:
            return pvc(line)
        except RigError as error:
            if rule not in str(error) or time.monotonic() > deadline:
                raise
        time.sleep(1)


def wait_for(what: str, probe: Callable[[], T | None], within: float = 300, every: float = 0.2) -> T:
    """Polls until `probe` returns a true value, and returns that. A failed command counts as false."""
    deadline, last = time.monotonic() + within, ""
    while True:
        try:
            if found := probe():
                return found
        except (RigError, OSError) as error:
            last = f": {error}"
        if time.monotonic() > deadline:
            raise RigError(f"{what}: not within {within} s{last}")
        time.sleep(every)
