"""What a guest learns about its network."""

import pytest

from rig.process import pvc, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]


@pytest.mark.parametrize(("between_hosts", "told"), [(1500, ["<mtu size='1450'/>"] * 2), (9000, [])])
def test_a_nic_has_the_mtu_of_its_network_if_that_is_below_ethernets(start_cluster, between_hosts, told):
    hosts = start_cluster("--hosts 1")
    hosts.local(f"exec hv1 ip link set eth0 mtu {between_hosts}")
    pvc("network add 1001 -d lan -n lan.test -i 10.47.1.0/24 -g 10.47.1.1")
    pvc("vm create web --vcpus 1 --memory 32M --nic network=lan --start")
    pvc("vm network add web lan")

    def interfaces():
        document = hosts.local("exec hv1 virsh dumpxml web")
        return document.count("</interface>") == 2 and document

    assert [line.strip() for line in wait_for("both NICs", interfaces).splitlines() if "<mtu" in line] == told
