"""A Ceph that PVC does not run: see ceph-site.sh."""

from pathlib import Path

import pytest

from rig.paths import CHECKOUT
from rig.process import run_script

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("ceph-osd")]


def test_a_ceph_of_the_site_serves_and_fences(start_cluster):
    hosts = start_cluster("--hosts 2")
    run_script(CHECKOUT / "tests/cluster/ceph-site.sh", hosts.folder.parent, cwd=Path.cwd())
