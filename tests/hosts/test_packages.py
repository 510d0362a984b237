"""Tries PVC on whole Debian hosts with systemd: a Debian 12 and a Debian 13 host install the packages, become one cluster, and
are upgraded while a VM runs. At the end, one host leaves.

Needs root. What it shows is what hosts of a local cluster can't: they have no systemd.
"""

import json
import pathlib
import re
import shutil
import time

import pytest

from rig.host import SHARED
from rig.paths import OWN_RELEASE
from rig.process import command, pvc, wait_for
from rig.terminal import type_answers

pytestmark = pytest.mark.root

PORT = 7741
LIBVIRT_PORT = 16514


def pid(host, unit="pvcd"):
    """The process of a host's unit; 0: there is none."""
    return int(host.run("systemctl", "show", "--value", "--property=MainPID", unit).strip())


def heard(first, name):
    """Whether the cluster hears the node."""
    node = pvc("node info", name, on=first)
    return node["status"].get("reachability", "").endswith("_REACHABLE")


def place(first, vm):
    status = pvc("vm info", vm, on=first)["status"]
    running = status.get("phase", "").endswith("RUNNING") and not status.get("task")
    return status["placement"]["node"] if running else None


def packages_are_installed_and_start_nothing(hosts):
    hosts[0].lab.install(*hosts)
    for host in hosts:
        for unit in ("pvcd", "pvc-guard", "pvc-api"):
            assert host.succeeds("systemctl", "is-enabled", unit), f"{host.name}: {unit} does not start with the host"
            assert not pid(host, unit), f"{host.name}: {unit} runs before there is a cluster"
        host.run("python3", "-c", "import pvc.v1")
        host.run("pvc", "--version")


def units_are_understood(hosts):
    """systemd ignores what it does not know, and says so; systemd-analyze ends with 0 all the same."""
    for host in hosts:
        for unit in ("pvcd.service", "pvc-guard.service", "pvc-api.service"):
            verify = ["systemd-analyze", "verify", "--man=no", f"/lib/systemd/system/{unit}"]
            said = host.run("sh", "-c", '"$@" 2>&1', "sh", *verify, check=False)
            ours = [line for line in said.splitlines() if "pvc" in line]
            assert not ours, f"{host.name}: {ours}"


def a_cluster_is_founded_and_joined(first, second):
    """The first host by an answer file, the second by somebody who types two answers and a yes."""
    (first.lab.shared / "volumes").mkdir()
    answers = f'cluster = "real"\r\nvirt-type = "qemu"\r\nstorage = "shared={SHARED}/volumes"\r\n'
    (first.root / "root/answers.toml").write_bytes(b"\xef\xbb\xbf" + answers.encode())
    checked = first.run("pvc-bootstrap", "check", "-o", "json", "--virt-type", "qemu")
    levels = {found["check"]: found["level"] for found in json.loads(checked)}
    assert levels["libvirt"] == levels["FRRouting"] == "todo", f"{first.name}: {levels}"
    said = first.run("sh", "-c", "pvc-bootstrap init --answers /root/answers.toml 2>&1", within=120)
    token = re.search(rf"pvc-bootstrap join --coordinator {first.address}:{PORT} --token (\S+)", said)
    assert token, f"{first.name}: the join command is not printed:\n{said}"
    # Two coordinators would both be needed, and the second host is switched off later.
    join = ["pvc-bootstrap", "join", "--virt-type", "qemu", "--role", "hypervisor"]
    typed = [("Address of a coordinator", first.address), ("Join token", token[1]), ("Go on?", "")]
    said = type_answers(second, join, typed)
    assert "pvc node list" in said, f"{second.name}: it does not say what to do next:\n{said}"
    for host in (first, second):
        wait_for(f"{host.name} is heard", lambda: heard(first, host.name), within=60)
        listening = host.run("ss", "-Hltn")
        assert f":{LIBVIRT_PORT} " in listening, f"{host.name}: libvirtd does not listen for other hosts:\n{listening}"
        daemons = host.run("cat", "/etc/frr/daemons")
        assert "bgpd=yes" in daemons and "bfdd=yes" in daemons, f"{host.name}: {daemons}"
        assert host.succeeds("pidof", "bgpd"), f"{host.name}: bgpd does not run"
        assert not host.succeeds("systemctl", "is-active", "pdns"), f"{host.name}: Debian's PowerDNS has port 53"
        key = host.run("stat", "-c", "%a %G", "/etc/pki/qemu/server-key.pem").strip()
        assert key == "640 libvirt-qemu", f"{host.name}: qemu can't read its key: {key}"
        journal = host.run("journalctl", "--unit", "pvcd", "--output", "cat")
        assert "could not be stored" not in journal, f"{host.name}: {journal}"
        said = host.run("pvcd", "check")
        assert "is in order" in said, f"{host.name}: {said}"
        pools = host.run("cat", "/etc/pvc/pvcd.toml")
        assert f"{SHARED}/volumes" in pools, f"{host.name} does not have the cluster's storage pool:\n{pools}"
        # As scripts call it: this asks nothing, and says only what it does.
        again = ["init" if host is first else "join", "--address", host.address]
        again += [] if host is first else ["--coordinator", f"{first.address}:{PORT}", "--token", token[1]]
        again = host.run("sh", "-c", '"$@" 2>&1', "sh", "pvc-bootstrap", *again, within=120)
        acted = [line for line in again.splitlines() if ": " in line and not line.endswith("in place")]
        assert not acted, f"{host.name}: a second run finds something to do: {acted}"
    said = first.run("sh", "-c", f"pvc-bootstrap init --address {first.address} --bmc ADMIN@127.0.0.1 2>&1", within=120)
    assert "The BMC is not set yet (its password is needed)" in said, f"{first.name}: --bmc is ignored:\n{said}"


def the_http_api_is_served(host):
    """As docs/access.md says."""
    host.run("pvc-bootstrap", "web", within=120)
    link = pvc("ui --print", on=host, text=True).strip()
    assert link.startswith(f"https://{host.address}:7370/#token=pvct1."), "pvc ui prints no link to this host"
    name = pvc("status", on=host)["name"]
    assert name == "real", f"the cluster has the name {name}"
    ask = "import ssl, urllib.request as web; trust = ssl.create_default_context(cafile='/etc/pvc/api/ca.pem'); "
    ask += f"print(web.urlopen('{link}', context=trust, timeout=5).status)"
    wait_for("pvc-api answers", lambda: host.run("python3", "-c", ask).strip() == "200", within=60)


def a_libvirtd_that_restarts_is_no_matter(first, second):
    before = pid(second)
    second.run("systemctl", "restart", "libvirtd")
    second.run("systemctl", "stop", "libvirtd")
    time.sleep(1)
    second.run("systemctl", "start", "libvirtd")
    assert before and pid(second) == before, f"{second.name}: pvcd was stopped with libvirtd"
    wait_for("the node is heard again", lambda: heard(first, second.name), within=60)


def networkd_leaves_routes_alone(host):
    """On Debian 13 alone: networkd of Debian 12 can't configure a device under kernels from 6.18 on."""
    network = f"[Match]\nName=eth0\n[Network]\nAddress={host.address}/24\n"
    (host.root / "etc/systemd/network/eth0.network").write_text(network)
    # With a read-only /sys, networkd does not wait for udev, which does not run here.
    host.run("mount", "-o", "remount,ro,bind", "/sys")
    host.run("ip", "nexthop", "add", "id", "77", "via", "10.91.0.99", "dev", "eth0", "proto", "zebra")
    host.run("ip", "route", "add", "10.99.1.0/24", "nhid", "77", "proto", "bgp")
    host.run("systemctl", "restart", "systemd-networkd")
    wait_for("networkd has eth0", lambda: "configured" in host.run("networkctl", "--no-pager", "list", "eth0"), within=60)
    assert "10.99.1.0/24" in host.run("ip", "route"), "networkd has removed a route that BGP has learnt"
    host.run("systemctl", "stop", "systemd-networkd", "systemd-networkd.socket")
    host.run("ip", "nexthop", "del", "id", "77")
    host.run("mount", "-o", "remount,rw,bind", "/sys")


def a_daemon_that_crashes_is_started_again(first, second):
    crashed, starts = set(), ""

    def started_once_more():
        """pvcd counts its starts in a file, which it removes when it makes a pause."""
        now, counted = pid(second), second.run("cat", "/run/pvcd/starts", check=False).strip()
        return (now, counted) if now and now not in crashed and (not crashed or counted != starts) else None

    while len(crashed) < 6:
        now, starts = wait_for("pvcd is started again", started_once_more, within=60)
        second.run("kill", "-9", now)
        crashed.add(now)
    wait_for("pvcd runs", lambda: second.run("systemctl", "is-active", "pvcd").strip() == "active", within=60)
    wait_for("the node is heard again", lambda: heard(first, second.name), within=60)
    said = second.journal("pvcd", lines=400)
    assert "times in a row; it starts in" in said, f"the pauses do not grow:\n{said}"


def a_guest_moves_between_releases(first, second, guest):
    boot = pathlib.Path(SHARED) / "guest"
    command("cp", "-r", guest, first.lab.shared / "guest")
    line = "console=ttyS0 quiet pvc.name=web1"
    kernel = ["--kernel", boot / "vmlinuz", "--initrd", boot / "initramfs.cpio", "--cmdline", line]
    pvc("vm define web1 --vcpus 1 --memory 128M --disk web1-data:64M,pool=shared", *kernel, on=first)
    # Start on the host with the older qemu, because both versions know its machine types.
    pvc("vm start web1 --node", first.name, on=first)
    wait_for("the guest speaks", lambda: "PVC" in pvc("vm log web1", on=first, text=True), within=90)
    for target in (second, first, second):
        pvc("vm move web1 --node", target.name, on=first)
        assert place(first, "web1") == target.name, f"the guest is not on {target.name}"
    history = pvc("vm history web1", on=first, text=True)
    assert not re.search("crash|failed|ended on its own", history), history


def newer(lab):
    """The package pvcd with a higher version and the same content. Returns its path on the hosts."""
    old = next(lab.packages.glob("pvcd_*.deb"))
    content = lab.folder / "newer"
    command("dpkg-deb", "--raw-extract", old, content)
    control = content / "DEBIAN/control"
    control.write_text(re.sub("^Version: .*", "Version: 99", control.read_text(), flags=re.MULTILINE))
    command("dpkg-deb", "--build", "-Znone", content, lab.shared / "pvcd_99.deb")
    shutil.rmtree(content)
    return f"{SHARED}/pvcd_99.deb"


def an_upgrade_touches_no_vm(first, second):
    """The VM runs on the second host."""
    upgraded = newer(first.lab)
    for host in (second, first):
        units = ("pvcd", "pvc-guard")
        before = [pid(host, unit) for unit in units]
        vms = host.run("pidof", "qemu-system-x86_64", check=False)
        host.install(upgraded)
        after = [pid(host, unit) for unit in units]
        assert all(after) and not set(before) & set(after), f"{host.name}: the old programs run on: {before} {after}"
        assert host.run("pidof", "qemu-system-x86_64", check=False) == vms, f"{host.name}: the upgrade ended a VM"
        wait_for(f"{host.name} is heard again", lambda: heard(first, host.name), within=60)
    refused = second.run("sh", "-c", "apt-get -y remove pvcd 2>&1", check=False, within=120)
    assert "VMs run on this host" in refused and pid(second), f"pvcd was removed under a running VM:\n{refused}"


def a_shutdown_is_recognised(first, second):
    """The guest leaves first: only a daemon that knows that its host goes down lets it."""
    assert place(first, "web1") == second.name, "the guest is to be on the host that goes down"
    second.run("systemctl", "poweroff", check=False)
    second.wait_until_off(within=120)
    assert place(first, "web1") == first.name, "the guest did not leave the host that went down"
    node = pvc("node info", second.name, on=first)
    assert node["status"].get("leaving"), f"the cluster does not know that {second.name} was shut down: {node['status']}"
    first.lab.power_on(second)
    wait_for("the host is back", lambda: heard(first, second.name), within=60)


def is_clean(host):
    """Whether a host has left nothing of PVC behind, except for the packages, the audit log and what belongs to others."""
    for unit in ("pvcd", "pvc-guard"):
        assert not pid(host, unit), f"{host.name}: {unit} still runs"
    left = host.run("sh", "-c", "find /etc/pvc /var/lib/pvc /etc/pki -type f ! -path '*/audit/*' 2>/dev/null", check=False).split()
    assert not left, f"{host.name}: files are left: {left}"
    links = host.run("ip", "link")
    assert "pvc network" not in links, f"{host.name}: devices are left:\n{links}"
    assert "table" not in host.run("nft", "list", "tables"), f"{host.name}: firewall tables are left"
    frr = host.run("sh", "-c", "cat /etc/frr/frr.conf; grep ^b.*d= /etc/frr/daemons")
    assert "pvcd" not in frr and "bgpd=no" in frr and "bfdd=no" in frr, f"{host.name}: FRRouting is as PVC had it:\n{frr}"
    processes = host.run("ps", "-eo", "comm")
    assert not re.search("dnsmasq|pdns_server|bgpd", processes), f"{host.name}: daemons are left:\n{processes}"
    host.run("virsh", "-c", "qemu:///system", "list")
    assert f":{LIBVIRT_PORT} " not in host.run("ss", "-Hltn"), f"{host.name}: libvirtd listens for other hosts"


def a_host_leaves_and_joins_again(first, second):
    """First as a hypervisor, which can't remove itself from the cluster, then as a coordinator, which can."""
    leave = ["sh", "-c", "pvc-bootstrap leave --yes 2>&1"]
    # The guest has its home there, and returns after the host was shut down.
    wait_for("the guest is back", lambda: place(first, "web1") == second.name, within=60)
    refused = second.run(*leave, check=False)
    assert "VMs run on this host (web1)" in refused, f"{second.name} leaves with a guest:\n{refused}"
    second.run("mkdir", "/srv/own")
    pvc("storage pool add own --local-directory /srv/own --nodes", second.name, on=first)
    wait_for("the pool", lambda: "own" in pvc("node info", second.name, on=first)["status"]["storage"]["pools"], within=60)
    pvc("storage volume add spare 1M --pool own --node", second.name, on=first)
    pvc("node flush", second.name, "--wait", on=first)
    refused = second.run(*leave, check=False)
    assert "only this host has these volumes: spare" in refused, f"{second.name} leaves with a volume:\n{refused}"
    pvc("storage volume remove spare", on=first)
    pvc("storage pool remove own", on=first)
    pvc("affinity add quiet not-on-nodes --tag batch --node", second.name, on=first)
    refused = second.run(*leave, check=False)
    assert "pvc affinity remove quiet" in refused, f"{second.name} leaves although a rule names it:\n{refused}"
    pvc("affinity remove quiet", on=first)
    refused = second.run("sh", "-c", "pvc-bootstrap leave --yes --without-cluster 2>&1", check=False)
    assert "could power this host off" in refused and pid(second), f"{second.name} leaves a running cluster unasked:\n{refused}"
    refused = second.run("sh", "-c", "apt-get -y remove pvcd 2>&1", check=False, within=120)
    assert "this host is a node" in refused and pid(second), f"pvcd was removed from a node:\n{refused}"
    refused = second.run(*leave, check=False)
    assert f"pvc node remove {second.name}" in refused and pid(second), f"{second.name} does not say how to leave:\n{refused}"
    pvc("node remove", second.name, on=first)
    second.run(*leave, within=120)
    is_clean(second)
    token = pvc("token join", on=first)["secret"]
    join = ["pvc-bootstrap", "join", "--yes", "--virt-type", "qemu"]  # the cluster chooses the role
    second.run(*join, "--coordinator", first.address, "--token", token, within=120)
    voters = pvc("cluster status", on=first)["members"]
    assert len(voters) == 2, f"{second.name} is no coordinator: {voters}"
    second.run(*leave, within=120)
    is_clean(second)
    nodes = [node["meta"]["name"] for node in pvc("node list", on=first)["nodes"]]
    assert nodes == [first.name], f"the cluster still has {nodes}"


def purging_keeps_disks(host):
    disks = sorted(path.name for path in (host.lab.shared / "volumes").rglob("*"))
    host.run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q", "-y", "purge", "pvcd", within=120)
    assert not host.succeeds("test", "-e", "/usr/sbin/pvcd"), "pvcd is still installed"
    left = sorted(path.name for path in (host.lab.shared / "volumes").rglob("*"))
    assert disks and left == disks, f"purging has touched the volumes: {disks} {left}"


def test_the_manual_is_in_the_packages(packages):
    """By the packages' lists, because dpkg leaves /usr/share/doc out on small systems."""
    html = ["index.html", "troubleshooting.html", "search/index.js", "search/lunr.js"]
    wanted = {
        "pvc": ["doc/pvc/docs/recover.md", "doc/pvc/docs/web-overview.png", *(f"doc/pvc/html/{file}" for file in html)],
        "pvc-web": [f"pvc/webui/manual/{file}" for file in html],
    }
    for package, files in wanted.items():
        listed = command("dpkg-deb", "--contents", *packages.glob(f"{package}_*.deb"))
        assert not [file for file in files if f" ./usr/share/{file}\n" not in listed], package


@pytest.mark.long
def test_two_releases_from_installation_to_purge(lab, guest):
    """On Debian 13, both hosts have that release: its programs do not run on Debian 12."""
    first, second = lab.host("hv12", OWN_RELEASE), lab.host("hv13", "trixie")
    lab.power_on(first, second)
    packages_are_installed_and_start_nothing(lab.hosts)
    units_are_understood(lab.hosts)
    a_cluster_is_founded_and_joined(first, second)
    the_http_api_is_served(first)
    a_libvirtd_that_restarts_is_no_matter(first, second)
    networkd_leaves_routes_alone(second)
    a_daemon_that_crashes_is_started_again(first, second)
    a_guest_moves_between_releases(first, second, guest)
    an_upgrade_touches_no_vm(first, second)
    a_shutdown_is_recognised(first, second)
    a_host_leaves_and_joins_again(first, second)
    purging_keeps_disks(second)


@pytest.mark.long
def test_hardware_that_the_releases_describe_differently_migrates(lab, guest):
    """Without the relay, libvirt refuses the CPU flags of two cores, and Debian 13's second watchdog. QEMU 7 aborts if it
    receives a SCSI disk in an I/O thread.
    """
    old, new = lab.host("hv12", OWN_RELEASE), lab.host("hv13", "trixie")
    lab.power_on(old, new)
    lab.install(old, new)
    a_cluster_is_founded_and_joined(old, new)
    for host in (old, new):
        host.run("mkdir", "/srv/own")
    pvc("storage pool add own --local-directory /srv/own", on=old)
    for host in (old, new):
        wait_for("the pool", lambda: "own" in pvc("node info", host.name, on=old)["status"]["storage"]["pools"], within=60)
    boot = pathlib.Path(SHARED) / "guest"
    command("cp", "-r", guest, lab.shared / "guest")
    kernel = ["--kernel", boot / "vmlinuz", "--initrd", boot / "initramfs.cpio", "--cmdline", "console=ttyS0 quiet pvc.name=web1"]
    hardware = "--vcpus 2 --sockets 1 --machine q35 --watchdog --io-thread --disk web1-data:16M,pool=own,bus=scsi"
    pvc(f"vm define web1 --memory 128M {hardware} --home {old.name}", *kernel, on=old)
    # A guest keeps the CPU definition of the libvirt that has started it.
    for start, other in ((old, new), (new, old)):
        pvc("vm start web1 --node", start.name, on=old)
        wait_for("the guest speaks", lambda: "PVC" in pvc("vm log web1", on=old, text=True), within=90)
        for target in (other, start, other):
            pvc("vm move web1 --method live --node", target.name, on=old)
            state = target.run("virsh", "-c", "qemu:///system", "domstate", "--reason", "web1").strip()
            assert state == "running (migrated)", f"started on {start.name}, the VM is {state} on {target.name}"
        pvc("vm stop web1", on=old)
    for host in (old, new):
        wait_for(f"the relays on {host.name} have ended", lambda: "pvc-relay" not in host.run("ps", "-eo", "args"), within=30)
