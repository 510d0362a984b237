"""test_backups.py with QEMU and libvirt of the Debian release that this machine does not have."""

from pathlib import Path

import pytest

from rig.process import run_script

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("mmdebstrap")]

SHARDS = 3
# That root file system has no Ceph, SeaweedFS or guestfish.
SELECTION = "shared and not a_bucket and not single_files"


@pytest.mark.parametrize("shard", range(1, SHARDS + 1))
def test_backups_in_the_other_release(shard):
    release = "bookworm" if "trixie" in Path("/etc/os-release").read_text() else "trixie"
    inner = ["/usr/bin/python3", "-m", "pytest", "-v", "tests/cluster/test_backups.py", "-k", SELECTION]
    # With CI, a test inside fails where it would be skipped unseen.
    run_script("scripts/in-release.sh", release, *inner, PVC_SHARD=f"{shard}/{SHARDS}", CI=1)
