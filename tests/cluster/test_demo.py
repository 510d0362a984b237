"""The cluster of `make demo`, under another name."""

import pytest

from rig.cluster import local_cluster
from rig.paths import PROGRAMS
from rig.process import pvc

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("libvirtd")]


def test_the_demo_leaves_a_running_vm(guest, logs):
    with local_cluster(PROGRAMS, f"--guest {guest}", logs, start="demo"):
        assert pvc("vm info demo1")["status"]["phase"] == "VM_PHASE_RUNNING"
