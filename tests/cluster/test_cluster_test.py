"""`pvc cluster test` on local clusters: good hardware passes, and each fault fails its own step."""

import contextlib
import json
import subprocess
from pathlib import Path

import pytest

from rig.cluster import is_reachable, volumes
from rig.process import TIMEOUT, command, pvc, refused, run, wait_for

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("aio_limit")]

HOSTS = ["hv1", "hv2", "hv3"]
# Some kernels have no bonds, and a local host has no systemd. So only its sysfs says that eth0 is a bond of two ports.
PRETEND_BOND = """
    ip link add port1 up type veth peer name switch1
    ip link add port2 up type veth peer name switch2
    mount -t tmpfs none /sys/class/net
    cd /sys/class/net
    for device in eth0 eth1 eth2 vmbr0 port1 port2; do mkdir $device; echo 1 > $device/carrier; done
    mkdir eth0/bonding eth0/lower_port1 eth0/lower_port2
    for port in port1 port2; do mkdir $port/bonding_slave; echo up > $port/bonding_slave/mii_status; ln -s ../eth0 $port/master; done
    mount --bind /bin/true /usr/bin/systemd-run
"""


def results(report):
    """The findings with their outcome, by step and node."""
    found = {}
    for row in report["results"]:
        step, outcome = (row["result"][key].split("_")[-1].lower() for key in ("step", "outcome"))
        found[step, row["node"]] = row["result"]["findings"] | {"outcome": outcome}
    return found


def check(options=""):
    done = subprocess.run(f"pvc -y -o json cluster test {options}".split(), capture_output=True, text=True, timeout=TIMEOUT)
    assert done.stdout, done.stderr
    found = results(json.loads(done.stdout))
    assert bool(done.returncode) == bool(failed(found)), done.stderr
    return found


def failed(found):
    return {key: "; ".join(one["problems"]) for key, one in found.items() if one["outcome"] == "failed"}


def subjects(found):
    return {figure["subject"] for one in found.values() for figure in one["figures"]}


def own_objects():
    names = [one["meta"]["name"] for one in volumes() + pvc("vm list")["vms"]]
    return [name for name in names if name.startswith("cluster-test")]


def is_in_service():
    return all(not node["spec"]["maintenance"] and "fence" not in node["status"] for node in pvc("node list")["nodes"])


def boot_ids():
    return {node["meta"]["name"]: node["status"]["bootId"] for node in pvc("node list")["nodes"]}


def use_redfish(site, host):
    command(*site.local(f"redfish {host}").split())


@contextlib.contextmanager
def throttled_disk(iops):
    """A block device that QEMU's storage daemon serves."""
    Path("disk.raw").touch()
    Path("served.raw").touch()
    run("truncate -s 1G disk.raw")
    run("mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 disk.raw")
    line = (
        f"qemu-storage-daemon --object throttle-group,id=limits,x-iops-total={iops} "
        "--blockdev throttle,node-name=slow,throttle-group=limits,file.driver=file,file.filename=disk.raw "
        "--export fuse,id=served,node-name=slow,mountpoint=served.raw,writable=on"
    )
    with subprocess.Popen(line.split()) as daemon:
        try:
            wait_for("the disk is served", lambda: Path("served.raw").stat().st_size, within=30)
            device = run("losetup --find --show --direct-io=on served.raw").strip()
            try:
                yield device
            finally:
                run(f"losetup --detach {device}")
        finally:
            daemon.terminate()


@pytest.mark.long
def test_a_small_mtu_and_swapped_bmcs_fail_their_own_steps(start_cluster):
    site = start_cluster()
    site.set_bmcs()
    pvc("network add 1 -d lan --domain lan.test --subnet 10.1.0.0/24 --gateway 10.1.0.1")
    found = check("--only hosts,network,vms,bmcs")
    assert [one["outcome"] for one in found.values()] == ["passed"] * 12, failed(found)
    assert not own_objects()

    site.local("bmc hv2 --wired-to hv3")
    site.local("bmc hv3 --wired-to hv2")
    site.local("exec hv3 -- ip link set eth0 mtu 1400")
    problems = failed(check("--only hosts,network,bmcs"))
    assert set(problems) == {("network", "hv2"), ("network", "hv3"), ("bmcs", "hv2"), ("bmcs", "hv3")}
    assert "cluster network is 1400" in problems["network", "hv3"]
    assert "GUID" in problems["bmcs", "hv2"]


@pytest.mark.long
@pytest.mark.parametrize("options", ["", "--ceph"], ids=["directory", "ceph"])
def test_every_host_is_fenced_while_a_vm_runs(start_cluster, options):
    site = start_cluster(options)
    site.set_bmcs()
    pool = "vms" if options else "shared"
    pvc(f"vm create web --memory 64M --disk root:1M,pool={pool} --start")
    assert "hv1, hv2, hv3 was never proven" in str(pvc("cluster status")["recommendations"])
    before, vm = boot_ids(), pvc("vm info web")["status"]
    found = check(f"--all --pool {pool}")
    print(pvc("cluster test --results", text=True))
    assert {key for key, one in found.items() if one["outcome"] != "passed"} == {("links", host) for host in HOSTS}
    assert all(boot_id != before[host] for host, boot_id in boot_ids().items())
    after = pvc("vm info web")["status"]
    assert after["placement"]["node"] == vm["placement"]["node"]
    assert pvc("vm history web", text=True).count("it migrated live") == int(after["placement"]["epoch"]) - 1 >= 2
    assert "fence: passed on" in pvc("node info hv2", text=True)
    assert "never proven" not in str(pvc("cluster status")["recommendations"])
    assert is_in_service()
    assert not own_objects()
    osds = {"osd.0"} if options else set()
    assert subjects(found) >= {"store", f"pool {pool}", *osds}
    assert subjects(results(pvc(f"storage benchmark {pool}"))) == {f"pool {pool}"}
    assert results(pvc("cluster test --results"))["disks", "hv1"] == found["disks", "hv1"]


@pytest.mark.long
def test_a_slow_disk_and_a_blocked_tunnel_fail_their_own_steps(start_cluster):
    site = start_cluster()
    pvc("network add 1 -d lan --domain lan.test --subnet 10.1.0.0/24 --gateway 10.1.0.1")
    with throttled_disk(iops=200) as device:
        for host in HOSTS:
            site.local(f"exec {host} -- mkdir -p /var/lib/pvc/own")
        site.local(f"exec hv2 -- mount {device} /var/lib/pvc/own")
        try:
            pvc("storage pool add own --local-directory /var/lib/pvc/own")
            wait_for("the pool", lambda: all("own" in node["status"]["storage"]["pools"] for node in pvc("node list")["nodes"]))
            rules = "table inet site { chain in { type filter hook input priority 0; udp dport 4789 meta length > 1000 drop; }; }"
            command(*site.command.split(), "exec", "hv3", "--", "nft", "-f", "-", text=rules)
            problems = failed(check())
        finally:
            site.local("exec hv2 -- umount --lazy /var/lib/pvc/own")
    assert set(problems) == {("disks", "hv2"), ("network", "hv2")}
    assert "pool own is slow" in problems["disks", "hv2"]
    assert "small frames of network 1 reach hv3" in problems["network", "hv2"]


@pytest.mark.long
def test_a_named_node_fails_if_nothing_reaches_it(start_cluster):
    site = start_cluster()
    pvc("network add 1 -d lan --domain lan.test --subnet 10.1.0.0/24 --gateway 10.1.0.1")
    assert not failed(check("--only network,vms --node hv3"))
    rules = "table inet site { chain in { type filter hook input priority 0; tcp dport 16514 reject; udp dport 4789 drop; }; }"
    command(*site.command.split(), "exec", "hv3", "--", "nft", "-f", "-", text=rules)
    problems = failed(check("--only network,vms --node hv3"))
    assert set(problems) == {("network", "hv3"), ("vms", "hv3")}
    assert all("from hv2: " in problem for problem in problems.values()), problems


@pytest.mark.long
def test_a_bmc_that_cannot_cut_the_power_fails_and_its_node_returns(start_cluster):
    site = start_cluster()
    use_redfish(site, "hv2")
    site.local("bmc hv2 --read-only")
    before = boot_ids()
    found = check("--only bmcs,fence --node hv2")
    assert "does not let this user change the power" in failed(found)["bmcs", "hv2"]
    assert found["fence", "hv2"]["outcome"] == "skipped"
    assert "does not let this user change the power" in failed(check("--only fence --node hv2"))["fence", "hv2"]
    wait_for("hv2 is in service", is_in_service)
    assert boot_ids() == before
    assert "fenceProvenTime" not in pvc("node info hv2")["status"]


@pytest.mark.long
def test_the_ports_of_an_empty_node_go_down_one_by_one(start_cluster):
    site = start_cluster()
    leader = pvc("cluster status")["leader"]
    command(*site.command.split(), "exec", leader, "--", "sh", "-e", text=PRETEND_BOND)
    pvc("vm create web --memory 64M")
    pvc(f"vm start web --node {leader}")

    def ports_down():
        links = json.loads(site.local(f"exec {leader} -- ip -json link"))
        return [link["ifname"] for link in links if link["ifname"].startswith("port") and "UP" not in link["flags"]]

    task = pvc("cluster test --only links --no-wait")["meta"]["name"]
    for port in ("port1", "port2"):
        wait_for(f"only {port} is down", lambda port=port: ports_down() == [port])
        assert leader not in (pvc("cluster status")["leader"], pvc("vm info web")["status"]["placement"]["node"])
        refused(f"node ready {leader}", "a test takes its links down")
    pvc(f"task watch {task}")
    found = results(pvc("cluster test --results"))
    assert all(found["links", host]["outcome"] == ("passed" if host == leader else "skipped") for host in HOSTS), found
    assert not ports_down()
    assert pvc("vm info web")["status"]["placement"]["node"] == leader


@pytest.mark.long
def test_it_survives_its_leader_and_a_cancel_leaves_nothing(start_cluster):
    site = start_cluster()
    task = pvc("cluster test --only vms --no-wait")["meta"]["name"]
    wait_for("its VM", lambda: pvc("vm list")["vms"], every=0.05)
    leader = pvc("cluster status")["leader"]
    site.local(f"kill {leader} --what pvcd")
    pvc(f"task watch {task}")
    assert is_reachable(leader)
    assert [one["outcome"] for one in results(pvc("cluster test --results")).values()] == ["passed"] * 3

    task = pvc("cluster test --only vms --no-wait")["meta"]["name"]
    wait_for("a migration", lambda: any(one["kind"] == "vm.move" for one in pvc("task list --state running")["tasks"]), every=0.05)
    pvc(f"task cancel {task}")
    wait_for("its end", lambda: pvc(f"task info {task}")["state"] == "TASK_STATE_CANCELLED")
    assert not own_objects()
    site.empty("shared")


@pytest.mark.long
def test_a_host_that_dies_with_its_vm_fails_alone(start_cluster):
    site = start_cluster()
    task = pvc("cluster test --only vms --node hv2 --node hv3 --no-wait")["meta"]["name"]
    wait_for("its VM", lambda: any("placement" in vm["status"] for vm in pvc("vm list")["vms"]), every=0.05)
    site.local("kill hv2 --what host")
    wait_for("hv2 is unreachable", lambda: not is_reachable("hv2"))
    pvc("node fence hv2 --confirm-off")
    wait_for("its end", lambda: pvc(f"task info {task}")["state"] == "TASK_STATE_FAILED", within=180)
    assert set(failed(results(pvc("cluster test --results")))) == {("vms", "hv2")}
    assert not own_objects()


@pytest.mark.long
def test_a_host_need_not_reach_its_own_bmc(start_cluster, tmp_path):
    """As with a BMC that shares its host's port."""
    wrong_password = tmp_path / "password"
    wrong_password.write_text("wrong")
    site = start_cluster()
    for host in site.status()["hosts"]:
        rules = f"table ip shared {{ chain in {{ type filter hook input priority 0; ip saddr {host['bmc_address']} drop; }}; }}"
        command(*site.command.split(), "exec", host["host"], "--", "nft", "-f", "-", text=rules)
    site.set_bmcs()
    for host in site.status()["hosts"]:
        assert pvc("node bmc check", host["host"])["power"] == "POWER_STATE_ON"
        line = f"node bmc set {host['host']} --address {host['bmc_address']} --user ADMIN --password-file {wrong_password}"
        refused(line, "does not accept this user and password")
    found = check("--only bmcs")
    assert not failed(found)
    assert all("from its own host" in str(found["bmcs", host]["notes"]) for host in HOSTS)
