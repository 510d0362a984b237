"""What a guest learns about its network, and how it stays connected to it."""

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


def test_nics_return_to_bridges_that_are_created_again(start_cluster):
    hosts = start_cluster("--hosts 1")

    def ip(line):
        return hosts.local(f"exec hv1 ip {line}")

    def has_nic(bridge):
        return "nic" in ip(f"-brief link show master {bridge}")

    ip("link add own0 up type bridge")
    pvc("network add 1001 -d lan -n lan.test -i 10.47.1.0/24 -g 10.47.1.1")
    pvc("vm create web --vcpus 1 --memory 32M --nic network=lan --nic bridge=own0 --start")
    assert has_nic("vmbr1001")
    assert has_nic("own0")

    ip("link del own0")
    wait_for("the reason", lambda: "the bridge own0 is missing" in pvc("vm info web", text=True), within=90)
    ip("link add own0 up type bridge")
    wait_for("the NIC in the administrator's bridge", lambda: has_nic("own0"), within=90)
    wait_for("the reason's end", lambda: "own0 is missing" not in pvc("vm info web", text=True), within=30)

    # No retry is pending now, so only the regular check can find this.
    ip("link del vmbr1001")
    wait_for("the NIC in its network", lambda: has_nic("vmbr1001"), within=90)
