"""Storage on the block devices of an emulated machine, which is too slow for a debug build: see devices.sh."""

import pytest

from rig.paths import RELEASE_PROGRAMS
from rig.process import run_script

pytestmark = [
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.release_build,
    pytest.mark.needs("mmdebstrap", "qemu-system-x86_64"),
    pytest.mark.parametrize("release", ["bookworm", "trixie"]),
    pytest.mark.timeout(6000),
]

SHARDS = 6


def run_part(release, *part):
    run_script("tests/hosts/devices.sh", RELEASE_PROGRAMS, release, *part)


def test_a_thin_pool_and_encrypted_osds(release):
    run_part(release, "inside")


def test_encrypted_osds_outlive_their_system_disk(release):
    run_part(release, "recovery")


@pytest.mark.parametrize("shard", range(1, SHARDS + 1))
@pytest.mark.parametrize("part", ["volumes", "backups"])
def test_faults_in_a_thin_pool(release, part, shard):
    run_part(release, part, f"{shard}/{SHARDS}")
