"""The CPU time and the memory that the only host of a local cluster uses."""

import os
import re
import threading
import time
from collections.abc import Callable
from pathlib import Path

from rig.cluster import Cluster
from rig.disks import MIB
from rig.process import run


class Meter:
    def __init__(self, hosts: Cluster) -> None:
        (daemon,) = hosts.daemons().values()
        self.processes = Path(f"/proc/{daemon}/root/proc")

    def used(self) -> float:
        ticks = 0
        for stat in self.processes.glob("[0-9]*/stat"):
            try:
                ticks += sum(map(int, stat.read_text().rsplit(")", 1)[1].split()[11:15]))
            except OSError:
                continue
        return ticks / os.sysconf("SC_CLK_TCK")

    def seconds(self, command: str) -> float:
        """restic runs beside the host, so the host's idle time does not count for it."""

        def now() -> float:
            return os.times().children_user + os.times().children_system + (self.used() if command.startswith("pvc") else 0)

        # In a virtual machine, the first use of a page can cost more than the copy. Each command gets pages that were just freed.
        Path("warm").write_bytes(bytes(1024 * MIB))
        os.remove("warm")
        before = now()
        run(command)
        return now() - before

    def peak_mib(self, work: Callable[[], object]) -> int:
        """Of pvc-backup, and what pvcd has."""
        peaks, worker = {"pvcd": 0, "pvc-backup": 0}, threading.Thread(target=work)
        worker.start()
        while worker.is_alive():
            for status in self.processes.glob("[0-9]*/status"):
                try:
                    found = re.search(r"Name:\s+(pvcd|pvc-backup)\n.*VmHWM:\s+(\d+)", status.read_text(), re.DOTALL)
                except OSError:
                    continue
                if found:
                    peaks[found[1]] = max(peaks[found[1]], int(found[2]) >> 10)
            time.sleep(0.05)
        return sum(peaks.values())
