"""The Ansible collection, with the real ansible-core and a gateway that speaks TLS."""

import contextlib
import json
import re
import shutil
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from rig.backups import add_repository
from rig.cluster import volumes
from rig.paths import CHECKOUT
from rig.playbooks import COLLECTION, Ansible, TlsGateway
from rig.process import command, pvc, wait_for
from rig.servers import free_port, make_certificate, server

pytestmark = [pytest.mark.root, pytest.mark.needs("ansible-playbook")]

SHARED = "/var/lib/pvc/volumes/shared"
SMALL = {"vcpus": 1, "memory_mib": 32}
BOOT = {"kernel": f"{SHARED}/vmlinuz", "initrd": f"{SHARED}/initramfs.cpio", "cmdline": "console=ttyS0 quiet"}
# The small guest has no cloud-init, but it prints its seed disk on the console: first the network-config, then the user-data.
FINISHES = "#!/bin/sh\n# Cloud-init v. 1 finished at noon\n"
FAILS = "# [WARNING]: Running module scripts-user failed\nversion: 2\n"


class Site:
    def __init__(self, hosts, stack):
        self.hosts, self.gateway, self.stack = hosts, TlsGateway(hosts), stack
        self.ansible = Ansible(**self.gateway.variables)
        self.start_gateway()
        pvc("network add 1001 -d lan -n lan.test -i 10.47.1.0/24 -g 10.47.1.1 --dhcp 10.47.1.100-10.47.1.199")

    def start_gateway(self):
        self.process = self.stack.enter_context(server(self.gateway.command, "127.0.0.1", self.gateway.port))

    def add_guest(self, guest):
        for file in ("vmlinuz", "initramfs.cpio"):
            shutil.copy(guest / file, self.hosts.folder / "shared")


@pytest.fixture
def start_site(start_cluster):
    with contextlib.ExitStack() as stack:
        yield lambda hosts=1: Site(start_cluster(f"--hosts {hosts}"), stack)


def outcomes(results):
    """One word for each task, and the message of a failure."""
    return [f"failed: {result['msg']}" if result["failed"] else "changed" if result["changed"] else "ok" for result in results]


def assert_failed(result, words, *, changed=False):
    assert result["failed"] and words in result["msg"] and result["changed"] == changed, result


def names():
    return [vm["meta"]["name"] for vm in pvc("vm list").get("vms", [])]


def volume_names():
    return [volume["meta"]["name"] for volume in volumes()]


def test_ansible_runs_the_life_of_a_vm(start_site):
    ansible = start_site().ansible
    nic = {"network": "lan", "addresses": ["10.47.1.20"]}
    spec = SMALL | {"tags": ["web", "front-end"], "nics": [nic], "disks": [{"volume": "web1-root", "create_bytes": 8 << 20}]}
    web = {"name": "web1", "state": "started", "wait_for": "ipv4", "spec": spec}
    watched = web | {"spec": {"watchdog": True}}

    results = ansible.vm(web | {"check": True}, web, web, watched | {"check": True}, watched, watched, web | {"spec": {"vcpu": 2}})
    assert outcomes(results[:-1]) == ["changed", "changed", "ok", "changed", "changed", "ok"]
    assert_failed(results[-1], "unknown field `vcpu`")
    before, after = (results[3]["diff"][side]["spec"] for side in ("before", "after"))
    assert after == before | {"watchdog": True} != before and after["memory_mib"] == 32
    assert "gets changes only at its next start (Watchdog" in ansible.output
    assert results[5]["vm"]["boot_generation"] == 1 and results[5]["vm"]["status"]["phase"] == "VM_PHASE_RUNNING"

    listed = ansible.inventory()
    assert listed["_meta"]["hostvars"]["web1"]["ansible_host"] == results[1]["address"] == "10.47.1.20"
    assert set(listed["all"]["children"]) == {"ungrouped", "tag_web", "tag_front_end", "node_hv1", "network_1001", "state_running"}

    plugged = {"name": "web1", "timeout": 5, "spec": {"nics": [*results[5]["vm"]["spec"]["nics"], {"bridge": "missing0"}]}}
    first, second = ansible.vm(plugged, plugged)
    assert_failed(first, "the bridge missing0 is missing", changed=True)
    assert_failed(second, "the bridge missing0 is missing")

    absent = {"name": "web1", "state": "absent", "force": True}
    assert outcomes(ansible.vm(absent | {"check": True}, absent, absent)) == ["changed", "changed", "ok"]
    assert not names()
    wait_for("its volume is gone", lambda: not volumes(), within=30)


@pytest.mark.long
def test_ansible_follows_the_manual(start_site, guest):
    site = start_site(hosts=2)
    site.add_guest(guest)
    ansible = site.ansible
    Path("disk.raw").write_bytes(bytes(1 << 20))
    pvc("image add debian-13 disk.raw")
    command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "admin")
    playbook, inventory = map(yaml.safe_load, re.findall(r"```yaml\n(.*?)```", (CHECKOUT / "docs/ansible.md").read_text(), re.DOTALL))
    spec = playbook[0]["tasks"][0]["pvc.cluster.vm"]["spec"]
    spec |= {"vcpus": 1, "memory_mib": 160, "boot": BOOT}
    spec["cloud_init"]["user_data"] = FINISHES
    Path("web.yml").write_text(json.dumps(playbook))

    def changes(*options):
        return int(re.search(r"changed=(\d+)", ansible.run("ansible-playbook", "-i", ",", "web.yml", *options))[1])

    assert changes("--check") == 1 and not names() and volume_names() == ["debian-13"]
    assert changes() == 1 and pvc("vm info web1")["status"]["cloudInit"]["finished"]
    assert changes() == 0
    (waited,) = ansible.vm({"name": "web1", "state": "started", "wait_for": "ipv4"})
    assert re.fullmatch(r"10\.47\.1\.1\d\d", waited["address"]) and not waited["changed"]

    pvc("vm migrate web1")
    pvc("vm reseed web1")
    pvc("vm restart web1")
    pvc("storage volume resize web1-root 21G")
    moved = pvc("vm info web1")
    assert (changes("--check"), changes()) == (0, 0)
    assert pvc("vm info web1")["spec"] == moved["spec"]
    listed = ansible.inventory(**inventory)
    assert listed[f"node_{moved['status']['placement']['node']}"]["hosts"] == listed["tag_web"]["hosts"] == ["web1"]
    assert listed["_meta"]["hostvars"]["web1"]["ansible_host"] == waited["address"]

    stopped = {"name": "web1", "state": "stopped"}
    assert outcomes(ansible.vm(stopped, stopped)) == ["changed", "ok"]
    assert "powerbutton" in pvc("vm log web1", text=True)


@pytest.mark.long
def test_ansible_changes_only_what_a_task_names(start_site, guest):
    site = start_site()
    site.add_guest(guest)
    ansible = site.ansible
    pvc("network add 1002 -d dmz -n dmz.test -i 10.47.2.0/24 -g 10.47.2.1")
    root, data = ({"volume": name, "create_bytes": 8 << 20, "pool": None} for name in ("root", "data"))
    spec = {"vcpus": 1, "memory_mib": 160, "boot": BOOT, "priority": 7, "disks": [root], "meta": {"costCentre": 12, "rack_id": "a"}}
    spec["nics"] = [{"network": 1001}, {"network": "dmz"}]

    def db(spec, **options):
        return {"name": "db", "spec": spec} | options

    def twice(task):
        first, second = ansible.vm(task, task)
        assert outcomes([first, second]) == ["changed", "ok"]
        return first["vm"]

    created = twice(db(spec, state="started", wait_for="ipv4"))
    assert created["spec"]["meta"] == {"costCentre": "12", "rack_id": "a"}
    assert outcomes(ansible.vm(db(created["spec"]), db({}), db({"boot": {}}))) == ["ok"] * 3
    assert twice(db({"priority": None}))["spec"] == created["spec"] | {"priority": 100}
    assert twice(db({"nics": [{"network": "dmz"}]}))["spec"]["nics"] == created["spec"]["nics"][1:]
    twice(db({"disks": [root, data]}))
    assert pvc("storage volume info data")["status"]["phase"] == "VOLUME_PHASE_READY"
    assert not twice(db({"disks": [root]}))["leaving_disks"] and "data" in volume_names()

    line = {"boot": {"cmdline": "console=ttyS0 quiet pvc.name=db"}}
    pending = twice(db(line))
    assert pending["spec"]["boot"] == BOOT | line["boot"] and pending["boot_generation"] == 1
    assert "set allow_restart" in ansible.output
    restart = db(line, allow_restart=True, state="started")
    results = ansible.vm(restart | {"check": True}, restart, restart)
    assert outcomes(results) == ["changed", "changed", "ok"] and "set allow_restart" not in ansible.output
    assert [(result["restarted"], result["vm"]["boot_generation"]) for result in results] == [(True, 1), (True, 2), (False, 2)]

    scsi = {"disks": [root | {"bus": "DISK_BUS_SCSI"}], "shutdown_grace_seconds": 5}
    refused, mistyped, checked = ansible.vm(db(scsi), db({"vcpus": 0}, state="stopped"), db(scsi, state="stopped", check=True))
    assert_failed(refused, "pvc vm shutdown db")
    assert_failed(mistyped, "vcpus")
    assert refused["rule"] == "vm-must-be-off" and outcomes([checked]) == ["changed"] and "the diff lacks the spec" in ansible.output
    assert pvc("vm info db")["status"]["phase"] == "VM_PHASE_RUNNING"
    assert twice(db(scsi, state="stopped", force=True))["spec"]["disks"][0]["bus"] == "DISK_BUS_SCSI"

    assert outcomes(ansible.vm({"name": "db", "state": "absent", "delete_volumes": False})) == ["changed"]
    assert not names() and volume_names() == ["data", "root"]

    Path("disk.raw").write_bytes(bytes(1 << 20))
    pvc("image add base disk.raw")
    assert "cloud_init" not in twice(db(SMALL | {"disks": [{"volume": "copy", "image": "base"}], "cloud_init": None}))["spec"]


@pytest.mark.long
def test_ansible_reports_failures(start_site, guest):
    site = start_site()
    site.add_guest(guest)
    ansible = site.ansible
    pvc("vm create old --vcpus 1 --memory 32M")
    unknown = [{"colour": None}, {"boot": {"colour": "red"}}, {"nics": [{"network": "lan", "colour": None}]}]
    for result in ansible.vm(*({"name": name, "spec": SMALL | spec} for name in ("old", "new") for spec in unknown)):
        assert_failed(result, "colour")

    make_certificate("127.0.0.1")
    viewer = pvc("token create viewer --role viewer")["secret"]
    refusals = {
        "[must-exist]": {"name": "new", "state": "started"},
        "name is empty": {"name": ""},
        "wait_for needs": {"wait_for": "ipv4"},
        "operator": {"token": viewer, "state": "started"},
        "[token-": {"token": viewer[:-4] + "AAAA"},
        "characters that no token has": {"token": "two\nlines"},
        "is not trusted": {"ca_path": str(Path("server.pem").resolve())},
        "could not read a CA": {"ca_path": "/nonexistent"},
        "without encryption": {"url": "http://gateway.invalid"},
        "must have the form": {"url": f"{site.gateway.variables['PVC_URL']}/#token=x"},
        "/elsewhere/": {"url": f"{site.gateway.variables['PVC_URL']}/elsewhere", "state": "absent"},
    }
    for words, result in zip(refusals, ansible.vm(*({"name": "old"} | options for options in refusals.values())), strict=True):
        assert_failed(result, words)
    assert names() == ["old"]

    guest_spec = {"vcpus": 1, "memory_mib": 160, "boot": BOOT, "cloud_init": {"user_data": FINISHES, "network_config": FAILS}}
    no_kernel, no_address, no_seed, no_success = ansible.vm(
        {"name": "broken", "state": "started", "spec": SMALL | {"boot": {"kernel": f"{SHARED}/missing"}, "restart": {"max_restarts": 0}}},
        {"name": "old", "state": "started", "wait_for": "ipv6", "timeout": 10},
        {"name": "old", "state": "started", "wait_for": "cloud-init"},
        {"name": "guest", "state": "started", "wait_for": "cloud-init", "spec": guest_spec},
    )
    assert_failed(no_kernel, f"{SHARED}/missing", changed=True)
    assert "(vm.start) has failed" in no_kernel["msg"] and no_kernel["vm"]["meta"]["name"] == "broken"
    assert_failed(no_address, "timeout after 10 s: the cluster knows no IPv6 address", changed=True)
    assert_failed(no_seed, "no seed disk")
    assert_failed(no_success, "Running module scripts-user failed", changed=True)
    repaired = {"cloud_init": {"network_config": "version: 2\n", "generation": 1}}
    again = {"name": "guest", "state": "started", "wait_for": "cloud-init", "spec": repaired}
    not_restarted, *restarted = ansible.vm(again, again | {"allow_restart": True}, again)
    assert_failed(not_restarted, "only after a restart", changed=True)
    assert outcomes(restarted) == ["changed", "ok"]
    assert outcomes(ansible.vm({"name": "broken", "state": "started", "spec": {"boot": None}})) == ["changed"]


@pytest.mark.long
def test_ansible_waits_for_cloud_init_on_a_new_first_disk(start_site, guest):
    site = start_site()
    site.add_guest(guest)
    Path("disk.raw").write_bytes(bytes(1 << 20))
    pvc("image add old disk.raw")
    pvc("image add new disk.raw")
    spec = {"vcpus": 1, "memory_mib": 160, "boot": BOOT, "disks": [{"volume": "root-old", "image": "old"}]}
    started = {"name": "web", "state": "started", "wait_for": "cloud-init"}
    renewed = {"disks": [{"volume": "root-new", "image": "new"}], "cloud_init": {"network_config": FAILS}}
    *prepared, result = site.ansible.vm(
        started | {"spec": spec | {"cloud_init": {"user_data": FINISHES}}},
        {"name": "web", "state": "stopped", "force": True, "spec": renewed},
        started,
    )
    assert outcomes(prepared) == ["changed", "changed"]
    assert_failed(result, "Running module scripts-user failed", changed=True)


@pytest.mark.long
def test_ansible_reports_a_disk_that_could_not_be_created(start_site):
    ansible, size = start_site().ansible, 64 << 40
    with contextlib.suppress(OSError), open("sparse", "wb") as file:
        file.truncate(size)
        pytest.skip("this file system takes a file of 64 TiB")
    running, plugged, created = ansible.vm(
        {"name": "runs", "state": "started", "spec": SMALL},
        {"name": "runs", "spec": {"disks": [{"volume": "plugged", "create_bytes": size}]}},
        {"name": "new", "spec": SMALL | {"disks": [{"volume": "created", "create_bytes": size}]}},
    )
    assert outcomes([running]) == ["changed"]
    assert_failed(plugged, "File too large", changed=True)
    assert_failed(created, "File too large", changed=True)
    assert not plugged["vm"]["spec"]["disks"]


@pytest.mark.long
def test_ansible_keeps_an_attached_volume_after_a_restore(start_site):
    site = start_site()
    ansible = site.ansible
    add_repository(site.hosts)
    pvc("storage volume add data 4M")
    present = {"name": "db", "spec": SMALL | {"disks": [{"volume": "root", "create_bytes": 4 << 20}, {"volume": "data"}]}}
    absent = {"name": "db", "state": "absent"}
    assert outcomes(ansible.vm(present, absent, present)) == ["changed"] * 3

    pvc("backup create db")
    pvc("vm remove db --attached-volumes")
    pvc("backup restore db")
    for result in ansible.vm(absent | {"check": True}, absent):
        assert_failed(result, "would delete root, which")
    assert outcomes(ansible.vm(absent | {"delete_volumes": True}, present, absent)) == ["changed"] * 3
    assert volume_names() == ["data"]


@pytest.mark.long
def test_ansible_waits_for_other_tasks_and_for_the_gateway(start_site):
    site = start_site()
    # Without an operating system, a shutdown takes the whole grace period.
    spec = SMALL | {"shutdown_grace_seconds": 10}
    started = {"name": "slow", "state": "started", "spec": spec}
    assert outcomes(site.ansible.vm(started)) == ["changed"]

    def wait_for_shutdown():
        wait_for("the shutdown", lambda: pvc("vm info slow")["status"]["phase"] == "VM_PHASE_SHUTTING_DOWN", within=60)

    with ThreadPoolExecutor() as threads:
        shutdown = threads.submit(pvc, "vm shutdown slow")
        wait_for_shutdown()
        (result,) = site.ansible.vm(started)
        shutdown.result()
        assert outcomes([result]) == ["changed"] and result["vm"]["boot_generation"] == 2

        removal = threads.submit(site.ansible.vm, {"name": "slow", "state": "absent"})
        wait_for_shutdown()
        site.process.kill()
        wait_for("it is off", lambda: pvc("vm info slow")["status"]["phase"] == "VM_PHASE_STOPPED", within=60)
        site.start_gateway()
        assert outcomes(removal.result()) == ["changed"] and not names()


@pytest.mark.long
def test_ansible_warns_of_a_guest_that_did_not_shut_down(start_site):
    ansible = start_site().ansible
    deaf = {"name": "deaf", "state": "started", "spec": SMALL | {"shutdown_grace_seconds": 1}}
    restart = deaf | {"spec": {"watchdog": True}, "allow_restart": True}
    results = ansible.vm(deaf, restart, deaf | {"state": "stopped"}, deaf, deaf | {"state": "stopped", "force": True})
    warning = "vm/deaf: the guest did not shut down within 1 s, so it was powered off"
    assert outcomes(results) == ["changed"] * 5
    assert [result.get("warnings", []) for result in results] == [[], [warning], [warning], [], []]


@pytest.mark.long
def test_ansible_resumes_a_paused_guest(start_site):
    site = start_site()
    started = {"name": "db", "state": "started", "spec": SMALL}
    site.ansible.vm(started)
    site.hosts.local("exec hv1 virsh suspend db")
    wait_for("it is paused", lambda: pvc("vm info db")["status"]["observed"].get("paused"))
    assert outcomes(site.ansible.vm(started, started)) == ["changed", "ok"]
    assert "running" in site.hosts.local("exec hv1 virsh domstate db")


@pytest.mark.long
def test_ansible_restarts_a_guest_that_keeps_its_vcpus(start_site):
    ansible = start_site().ansible
    large = {"name": "db", "state": "started", "spec": SMALL | {"vcpus": 3, "max_vcpus": 4, "shutdown_grace_seconds": 1}}
    fewer = large | {"spec": {"vcpus": 2}, "timeout": 60}
    fewest = fewer | {"spec": {"vcpus": 1}, "allow_restart": True}
    results = ansible.vm(large, fewer, fewest, fewest)
    assert outcomes(results) == ["changed", "changed", "changed", "ok"]
    assert "set allow_restart" in results[1]["warnings"][0]
    assert [result["vm"]["boot_generation"] for result in results] == [1, 1, 2, 2]


@pytest.mark.long
def test_ansible_continues_after_a_timeout(start_site):
    ansible = start_site().ansible
    # Without an operating system, a shutdown takes the whole grace period.
    slow = {"name": "slow", "state": "started", "spec": SMALL | {"shutdown_grace_seconds": 15}}
    restart = slow | {"spec": {"watchdog": True}, "allow_restart": True}
    _, interrupted, again = ansible.vm(slow, restart | {"timeout": 1}, restart)
    assert_failed(interrupted, "timeout after 1 s", changed=True)
    assert outcomes([again]) == ["ok"] and again["vm"]["boot_generation"] == 2

    _, interrupted, removed = ansible.vm(
        {"name": "slow", "spec": {"shutdown_grace_seconds": 3600}},
        {"name": "slow", "state": "absent", "timeout": 1},
        {"name": "slow", "state": "absent", "force": True, "timeout": 60},
    )
    assert_failed(interrupted, "timeout after 1 s", changed=True)
    assert outcomes([removed]) == ["changed"] and not names()


@pytest.mark.parametrize("others", [[], ["-i", "localhost,"]])
def test_a_playbook_fails_if_its_vms_are_not_known(tmp_path, monkeypatch, others):
    """By default, Ansible only warns of an inventory that fails, and succeeds without its hosts."""
    monkeypatch.chdir(tmp_path)
    Path("pvc.yml").write_text("plugin: pvc.cluster.vms\n")
    Path("play.yml").write_text(json.dumps([{"hosts": "tag_web", "tasks": []}]))
    ansible = Ansible(PVC_URL=f"https://127.0.0.1:{free_port('127.0.0.1')}", PVC_TOKEN="unused")
    ansible.run("ansible-playbook", "-i", "pvc.yml", *others, "play.yml", fails=True)
    assert "no answer from" in ansible.output


@pytest.mark.long
def test_ansible_lists_vms(start_site):
    site = start_site()
    ansible = site.ansible
    note = "{{ 6 * 7 }}"
    nics = {"a": ["10.47.1.9", "10.47.1.21"], "b": ["10.47.1.9"], "c": []}
    specs = {name: SMALL | {"tags": [f"only-{name}"], "nics": [{"network": "lan", "addresses": fixed}]} for name, fixed in nics.items()}
    assert outcomes(ansible.vm(*({"name": name, "spec": spec} for name, spec in specs.items()))) == ["changed"] * 3
    Path("d.json").write_text(json.dumps({"vcpus": 1, "memory": "64M", "meta": {"note": note, "team": "shop"}}))
    pvc("vm define d -f d.json")
    pvc("vm define localhost -f d.json")
    ansible.variables["PVC_TOKEN"] = pvc("token create viewer --role viewer")["secret"]

    def hosts(*options, **settings):
        return ansible.inventory(*options, **settings)["_meta"]["hostvars"]

    found = {name: host.get("ansible_host") for name, host in hosts(filters={"page_size": 1}).items()}
    assert found == {"a": "10.47.1.21", "b": None, "c": None, "d": None} and "vm/localhost is left out" in ansible.output
    assert list(hosts(filters={"tags": ["only-a"], "negate": True})) == ["b", "c", "d"]
    # Another inventory has a group with the name of a VM.
    Path("metal.yml").write_text(json.dumps({"a": {"hosts": {"metal1": {"rack": 1}}}}))
    both = ["-i", "metal.yml", "-i", "pvc.yml", "--host", "metal1"]
    assert list(hosts()) == ["a", "b", "c", "d"]
    assert json.loads(ansible.run("env", "ANSIBLE_INVENTORY_ENABLED=auto,yaml", "ansible-inventory", *both)) == {"rack": 1}
    for settings, words in [({"filter": {}}, "no option filter"), ({"filters": {"tag": "a"}}, "`tag`"), ({"group_by": ["rack"]}, "rack")]:
        ansible.inventory("-vvv", fails=True, token=ansible.variables["PVC_TOKEN"], **settings)
        assert words in ansible.output

    constructed = {
        "group_by": [],
        "groups": {"large": "pvc_vm.spec.memory_mib > 32"},
        "keyed_groups": [{"key": "pvc_vm.spec.meta.team", "prefix": "team"}],
        "compose": {"note": "pvc_vm.spec.meta.note"},
        "cache": True,
        "cache_plugin": "jsonfile",
        "cache_connection": "cache",
    }
    listed = ansible.inventory(**constructed)
    assert set(listed["all"]["children"]) == {"ungrouped", "large", "team_shop"}
    assert listed["large"]["hosts"] == listed["team_shop"]["hosts"] == ["d"]

    def assert_notes_stay_text():
        shown = ansible.run("ansible", "-i", "pvc.yml", "d", "-m", "debug", "-a", "msg='{{ note }}|{{ pvc_vm.spec.meta.note }}'")
        assert f"{note}|{note}" in shown

    assert_notes_stay_text()
    pvc("vm remove c")
    assert "c" in hosts(**constructed) and "c" not in hosts(**constructed, filters={"page_size": 2})
    assert "pvct1." not in "".join(file.read_text() for file in Path("cache").iterdir())
    Path("token").write_text(ansible.variables.pop("PVC_TOKEN"))
    assert list(hosts(token="{{ lookup('file', 'token') }}")) == ["a", "b", "d"]
    Path("password").write_text("planted")
    ansible.variables["ANSIBLE_VAULT_PASSWORD_FILE"] = "password"
    encrypted = ansible.run("ansible-vault", "encrypt_string", "--name", "token", Path("token").read_text())
    Path("pvc.yml").write_text(f"plugin: pvc.cluster.vms\n{encrypted}\n")
    assert "@tag_only_a" in ansible.run("ansible-inventory", "-i", "pvc.yml", "--graph")


@pytest.mark.long
def test_ansible_finds_the_packaged_collection(packages, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command("dpkg-deb", "--extract", next(packages.glob("pvc_*.deb")), "root")
    ansible = Ansible()
    default = re.search(r":(/usr/\S+?)\W*$", yaml.safe_load(ansible.run("ansible-config", "list"))["COLLECTIONS_PATHS"]["default"])[1]
    ansible.variables["ANSIBLE_COLLECTIONS_PATH"] = f"{tmp_path}/root{default}"
    version = tomllib.loads((CHECKOUT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert re.search(rf"pvc\.cluster +{version}", ansible.run("ansible-galaxy", "collection", "list"))
    assert "keyed_groups" in ansible.run("ansible-doc", "-t", "inventory", "pvc.cluster.vms")

    documented = json.loads(ansible.run("ansible-doc", "--json", "pvc.cluster.vm"))["pvc.cluster.vm"]["doc"]["options"]
    source = (COLLECTION / "plugins/modules/vm.py").read_text()
    assert set(documented) == set(re.findall(r'^    "(\w+)": \{"type"', source, re.MULTILINE))
    (result,) = ansible.vm({"name": "a", "url": "nowhere", "token": "secret"})
    assert_failed(result, "must have the form")
