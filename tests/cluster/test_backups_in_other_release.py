"""Backups, snapshots and mirrors with QEMU and libvirt of the Debian release that this machine does not have."""

import pytest

from rig.paths import OWN_RELEASE
from rig.process import run_script

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("mmdebstrap")]

SHARDS = 3
# That root file system has no Ceph, SeaweedFS or guestfish.
SELECTION = "shared and not a_bucket and not single_files"


def run_in_other_release(tests, selection, **variables):
    release = "bookworm" if OWN_RELEASE == "trixie" else "trixie"
    inner = ["/usr/bin/python3", "-m", "pytest", "-v", tests, "-k", selection]
    # With CI, a test inside fails where it would be skipped unseen.
    run_script("scripts/in-release.sh", release, *inner, CI=1, **variables)


@pytest.mark.parametrize("shard", range(1, SHARDS + 1))
def test_backups_in_the_other_release(shard):
    run_in_other_release("tests/cluster/test_backups.py", SELECTION, PVC_SHARD=f"{shard}/{SHARDS}")


def test_a_snapshot_with_memory_in_the_other_release():
    run_in_other_release("tests/cluster/test_operations_that_meet.py", "resumes_the_saved_memory")


def test_busy_disks_in_the_other_release():
    run_in_other_release("tests/cluster/test_busy_disks.py", "not same-daemon")
