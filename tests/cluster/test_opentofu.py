"""The provider, with the real OpenTofu. After each apply, a second plan must be empty."""

import os
import signal
import subprocess
import time
from pathlib import Path

import pytest

from rig.cluster import volume, volumes
from rig.disks import MIB
from rig.process import pvc, refused, wait_for
from rig.tofu import HEADER, ONE_VM, TOFU, Tofu, example, make_image, spec

pytestmark = [pytest.mark.root, pytest.mark.needs(TOFU)]

# Guests without an operating system release no NIC. libvirt waits 5 s for that.
UNPLUG_SECONDS = 12


def macs(vm):
    return {nic["name"]: nic["mac"] for nic in spec(vm)["nics"]}


def boots(vm):
    return pvc(f"vm info {vm}")["bootGeneration"]


def identities():
    """All that no edit may change without naming it."""
    found = {("volume", volume["meta"]["name"]): volume["meta"]["createTime"] for volume in volumes()}
    for vm in pvc("vm list")["vms"]:
        name = vm["meta"]["name"]
        found["uid", name] = vm["meta"]["uid"]
        found["boots", name] = vm["bootGeneration"]
        found |= {("nic", name, nic["name"]): nic["mac"] for nic in vm["spec"]["nics"]}
        found |= {("disk", name, disk["volume"]): disk["serial"] for disk in vm["spec"]["disks"]}
    return found


def test_one_vm_is_created_changed_and_destroyed(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM)
    tofu.apply()
    assert [disk["volume"] for disk in spec("a")["disks"]] == ["a-root", "a-data"]
    first = macs("a")

    volume("rename a-data renamed")
    pvc("vm modify a --field priority=7")
    tofu.edit('size = "2M"', 'size = "6M"')
    tofu.edit('"32M"', '"48M"')
    assert "needs a restart for Memory" in tofu.apply()
    assert int(volume("info renamed")["status"]["sizeBytes"]) == 6 * MIB
    assert (spec("a")["priority"], boots("a")) == (100, "1")

    tofu.edit("vcpus  = 1", 'vcpus  = 1\n tags = ["web"]')
    tofu.run("plan -out=saved")
    pvc("vm modify a --field priority=7")
    tofu.run("apply saved")
    tofu.apply()
    assert spec("a")["priority"] == 100

    lost = 'lost = { bridge = "missing0" },'
    tofu.edit("nics  = {", f"wait_seconds = {UNPLUG_SECONDS}\n nics = {{ {lost}")
    tofu.refuses("apply -auto-approve", "the bridge missing0 is missing")
    tofu.edit(lost, "")
    tofu.apply()
    tofu.edit("one = { network = pvc_network.lan.description }, ", "")
    tofu.refuses("apply -auto-approve", "has not released it")
    # The VM's spec is as the file says now, but its guest is not.
    tofu.refuses("apply -auto-approve", "has not released it")
    assert (macs("a"), boots("a")) == ({"two": first["two"]}, "1")
    pvc("vm restart a")
    tofu.apply()

    tofu.run("destroy -auto-approve")
    assert pvc("vm list")["vms"] == pvc("network list")["networks"] == volumes() == []


@pytest.mark.long
def test_a_reseed_by_hand_is_neither_undone_nor_repeated(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM)
    tofu.edit("vcpus  = 1", 'vcpus  = 1\n running = false\n cloud_init = { user = "ada" }')
    tofu.apply()
    pvc("vm reseed a")
    pvc("vm reseed a")
    tofu.edit('"32M"', '"48M"')
    tofu.apply()
    assert spec("a")["cloudInit"]["generation"] == 2
    tofu.edit('"ada"', '"ada", generation = 1')
    tofu.refuses("apply -auto-approve", "can only rise")
    tofu.edit("generation = 1", "generation = 2")
    assert "is not reseeded" in tofu.apply()
    tofu.edit("generation = 2", "generation = 3")
    tofu.apply()
    assert spec("a")["cloudInit"]["generation"] == 3


@pytest.mark.long
def test_the_manuals_example_through_twenty_edits_and_a_dead_host(start_cluster):
    hosts = start_cluster()
    hosts.set_bmcs()
    make_image()
    # These guests have no operating system that could shut down.
    config = example().replace("  vcpus ", "  shutdown_grace_seconds = 1\n  vcpus ")
    tofu = Tofu(config, image="image.raw", memory="32M")
    assert "Resources: 15 added" in tofu.apply()
    assert tofu.output("db") == "10.2.0.10"

    def edit(old, new, *named):
        """`named`: words of the identities that may change."""
        before = identities()
        tofu.edit(old, new)
        output = tofu.apply()
        after = identities()
        changed = [key for key in before | after if before.get(key) != after.get(key)]
        assert [key for key in changed if set(named).isdisjoint(key)] == [], new
        assert bool(changed) == bool(named), new
        return output

    def refuse(old, new, reason):
        tofu.edit(old, new)
        tofu.refuses("plan", reason)
        tofu.edit(new, old)

    edit('["web"]', '["web", "prod"]')
    before = identities()
    short_wait = f"wait_seconds = {2 * UNPLUG_SECONDS}\n"
    tofu.edit("  shutdown_grace_seconds", f"{short_wait}  shutdown_grace_seconds")
    tofu.edit("    front = { network = pvc_network.lan.description }\n", "")
    tofu.refuses("apply -auto-approve", "has not released it")
    assert identities() == {key: value for key, value in before.items() if "front" not in key}
    tofu.edit(short_wait, "")
    for number in range(9):
        pvc(f"vm restart web{number}")
    edit("rear  = { network = pvc_network.db.description }", "rear = { network = pvc_network.lan.vni }")
    assert spec("web3")["nics"][0]["network"] == "1001"
    edit("rear = {", 'admin = { network = pvc_network.db.description, link_down = true }\n rear = {', "admin")
    edit('size = "10G"', 'size = "12G"')
    assert int(volume("info web8-root")["status"]["sizeBytes"]) == 12 << 30
    edit('data = { size = "100G"', 'logs = { size = "1G", bus = "scsi" }\n data = { size = "100G"', "db-logs")
    edit("protected = true", "protected = true\n priority = 900")
    edit("\n priority = 900", "")
    assert spec("db")["priority"] == 100
    edit("first = 5432", "first = 5432, last = 5439")
    edit('last = "10.1.0.199"', 'last = "10.1.0.250"')

    dead = pvc("vm info db")["status"]["placement"]["node"]
    hosts.crash(dead, hosts.daemons()[dead])
    wait_for("all VMs run", lambda: {vm["status"]["phase"] for vm in pvc("vm list")["vms"]} == {"VM_PHASE_RUNNING"})
    pvc("vm move web0")
    tofu.plans_nothing()

    assert "volume db-logs stays" in edit('logs = { size = "1G", bus = "scsi" }\n', "", "db-logs")
    assert volume("info db-logs")["usedBy"] == ""
    (hosts.folder / "shared/second").mkdir()
    pvc("storage pool add second --directory /var/lib/pvc/volumes/shared/second")
    edit('size = "100G"', 'size = "100G", pool = "second"')
    assert volume("info db-data")["spec"]["pool"] == "second"
    edit("count  = 9", "count = 8", "web8", "web8-root")
    edit("count = 8", "count = 9", "web8", "web8-root")
    assert "needs a restart" in edit("vcpus     = 2", "vcpus = 3")
    refuse('size = "100G"', 'size = "99G"', "a volume only grows")
    refuse('pool = "second", bus = "scsi"', 'pool = "second", bus = "virtio"', "set allow_restart")
    refuse('bus = "scsi"', 'bus = "ide"', "must be one of virtio, scsi, sata")
    refuse("image = pvc_image.debian.name, delete_with_vm", 'image = "another", delete_with_vm', "it is protected")
    tofu.refuses("plan -destroy", "it is protected")
    refused("vm remove db", "it is protected")
    # The third vCPU still waits for a restart.
    edit("vcpus = 3", "vcpus = 3\n allow_restart = true", "boots")
    edit('bus = "scsi"', 'bus = "virtio"', "boots")
    edit("vcpus = 3", "vcpus = 1", "boots")
    edit('name      = "db"', 'name = "db1"', "db", "db1")
    edit("protected = true", "running = false")
    edit("running = false", "", "boots")

    uid = pvc("vm info db1")["meta"]["uid"]
    tofu.refuses("plan -replace=pvc_vm.db", "in place of volume db-data")
    edit('size = "100G"', 'volume = "db-data", size = "100G"')
    tofu.apply("-replace=pvc_vm.db")
    assert pvc("vm info db1")["meta"]["uid"] != uid
    assert tofu.output("db") == "10.2.0.10"
    tofu.run("destroy -auto-approve")
    assert [found["meta"]["name"] for found in volumes()] == ["db-data", "db-logs"]
    assert pvc("vm list")["vms"] == pvc("network list")["networks"] == []


@pytest.mark.long
def test_each_resource_is_imported_and_read_with_a_token(start_cluster):
    hosts = start_cluster("--hosts 1")
    make_image()
    pvc("image add os image.raw")
    pvc("network add 7 -d lan -n lan.example -i 10.7.0.0/24 -g 10.7.0.1")
    volume("add data 2M")
    pvc("vm create a --vcpus 1 --memory 32M --disk a-root:8M,image=os --disk data --nic network=lan,name=main --start")
    address = hosts.status()["hosts"][0]["address"]
    ca = hosts.folder / "hosts/hv1/etc-pvc/ca.pem"
    tofu = Tofu(HEADER + f'provider "pvc" {{\n coordinators = ["{address}"]\n ca_pem = file("{ca}")\n}}\n' + """
        data "pvc_image" "os" { name = "os" }
        data "pvc_network" "lan" { name = "lan" }
        data "pvc_vm" "a" { name = "a" }
        output "read" { value = [data.pvc_image.os.size, data.pvc_network.lan.managed.ipv4.gateway, data.pvc_vm.a.nics.main.mac] }
        resource "pvc_image" "os" {
          name   = "os"
          source = "image.raw"
        }
        resource "pvc_volume" "data" {
          name = "data"
          size = "2M"
        }
        resource "pvc_network" "lan" {
          vni         = 7
          description = "lan"
          managed     = { domain = "lan.example", ipv4 = { subnet = "10.7.0.0/24", gateway = "10.7.0.1" } }
        }
        resource "pvc_vm" "a" {
          name   = "a"
          vcpus  = 1
          memory = "32M"
          disks  = { root = { image = "os", size = "8M" }, data = { volume = pvc_volume.data.name } }
          nics   = { main = { network = 7 } }
        }
        resource "pvc_port_forward" "ssh" {
          network = "lan"
          name    = "ssh"
          address = "192.0.2.9"
          port    = 2222
          to      = "10.7.0.10"
          to_port = 22
        }
        resource "pvc_affinity_rule" "a" {
          name  = "pinned"
          kind  = "on-nodes"
          vms   = [pvc_vm.a.name]
          nodes = ["hv1"]
        }""")
    tofu.environment["PVC_TOKEN"] = pvc("token create ci --role admin")["secret"]
    for resource, name in [("image.os", "os"), ("volume.data", "data"), ("network.lan", "lan"), ("vm.a", "a")]:
        tofu.run(f"import pvc_{resource} {name}")
    before = identities()
    assert "2 added" in tofu.apply()
    assert tofu.output("read") == ["4M", "10.7.0.1", macs("a")["main"]]
    for resource, name in [("port_forward.ssh", "lan/ssh"), ("affinity_rule.a", "pinned")]:
        subprocess.run([TOFU, "state", "rm", f"pvc_{resource}"], env=tofu.environment, check=True)
        tofu.run(f"import pvc_{resource} {name}")
    tofu.apply()
    assert identities() == before

    tofu.edit('name = "data"', 'name = "archive"\n protected = true')
    tofu.apply()
    assert spec("a")["disks"][1]["volume"] == "archive"
    tofu.refuses("plan -destroy", "it is protected")
    tofu.environment["PVC_TOKEN"] = pvc("token create watcher --role viewer")["secret"]
    tofu.edit("vcpus  = 1", "vcpus = 2")
    tofu.refuses("apply -auto-approve", "operator")
    assert spec("a")["vcpus"] == 1


@pytest.mark.long
def test_an_apply_warns_of_a_rule_that_a_running_vm_breaks(start_cluster):
    start_cluster("--hosts 2")
    rule = """
        resource "pvc_affinity_rule" "licence" {
          name  = "licence"
          kind  = "on-nodes"
          vms   = [pvc_vm.a.name]
          nodes = ["hv1"]
        }"""
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", 'home = "hv2"\n nics') + rule)
    assert "affinity/licence is broken by" in tofu.apply()
    tofu.edit('["hv1"]', '["hv2"]')
    assert "is broken" not in tofu.apply()
    tofu.edit('["hv2"]', '["hv1"]')
    assert "pvc cluster balance" in tofu.apply()


@pytest.mark.long
def test_a_vm_stays_in_the_state_when_its_apply_fails_or_is_interrupted(start_cluster):
    start_cluster("--hosts 1")
    config = ONE_VM.replace("nics ", 'wait_for = "ipv4"\n wait_seconds = 2\n nics')
    tofu = Tofu(HEADER + config)
    tofu.refuses("apply -auto-approve", "waited 2 s for ipv4")
    tofu.edit("wait_seconds = 2", "")
    first = pvc("vm info a")["meta"]["uid"]
    with subprocess.Popen([TOFU, "apply", "-auto-approve"], env=tofu.environment, start_new_session=True) as apply:
        wait_for("its replacement", lambda: pvc("vm info a")["meta"]["uid"] != first)
        os.killpg(apply.pid, signal.SIGINT)
        assert apply.wait(60) == 1
    assert pvc("vm info a")["meta"]["uid"] in Path("terraform.tfstate").read_text()
    tofu.run("destroy -auto-approve")
    assert pvc("vm list")["vms"] == volumes() == []


@pytest.mark.long
def test_the_apply_after_an_untaint_does_what_the_creation_has_left_undone(start_cluster):
    start_cluster("--hosts 3")
    rules = 'rules = [{ name = "pg", direction = "in", protocol = "tcp", ports = [{ first = 99999 }], action = "accept" }]'
    tofu = Tofu(HEADER + ONE_VM.replace('description = "lan"', f'description = "lan"\n {rules}'))
    tofu.refuses("apply -auto-approve", "acl-ports")
    tofu.run("untaint pvc_network.lan")
    tofu.refuses("apply -auto-approve", "acl-ports")
    tofu.edit("99999", "5432")

    tofu.edit("vcpus  = 1", 'vcpus = 1\n node_limit = ["hv3"]')
    pvc("node flush hv3 --wait")
    tofu.refuses("apply -auto-approve", "a-node-takes-vm")
    pvc("node ready hv3")
    tofu.run("untaint pvc_vm.a")
    tofu.apply()
    assert pvc("vm info a")["desired"] == "POWER_ON"


@pytest.mark.long
def test_what_others_change_while_a_creation_waits_is_found(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", 'tags = ["nightly"]\n wait_for = "ipv4"\n nics'))
    with subprocess.Popen([TOFU, "apply", "-auto-approve"], env=tofu.environment, start_new_session=True) as apply:
        wait_for("its start", lambda: [vm["status"]["phase"] for vm in pvc("vm list")["vms"]] == ["VM_PHASE_RUNNING"])
        pvc("vm tag remove a nightly")
        pvc("vm stop a --yes")
        os.killpg(apply.pid, signal.SIGINT)
        assert apply.wait(60) == 1
    tofu.run("untaint pvc_vm.a")
    tofu.edit('wait_for = "ipv4"', "")
    tofu.apply()
    assert (spec("a")["tags"], pvc("vm info a")["desired"]) == (["nightly"], "POWER_ON")


@pytest.mark.long
def test_a_reservation_belongs_to_one_resource(start_cluster):
    start_cluster("--hosts 1")
    pvc("network add 7 -d lan -n lan.example -i 10.7.0.0/24 -g 10.7.0.1")
    tofu = Tofu(HEADER + """
        resource "pvc_reservation" "db" {
          network  = "lan"
          hostname = "db"
          mac      = "52:54:00:00:00:10"
          ipv4     = "10.7.0.10"
          lifecycle { create_before_destroy = true }
        }""")
    tofu.apply()
    tofu.edit('"lan"', "7")
    tofu.refuses("apply -auto-approve", "it has db already")
    assert len(pvc("network info 7")["reservations"]) == 1


@pytest.mark.long
def test_an_update_leaves_what_others_have_changed_since_its_plan(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "pvc_network" "lan" {
          vni         = 7
          description = "lan"
          managed     = { domain = "lan.example", ipv4 = { subnet = "10.7.0.0/24", gateway = "10.7.0.1" } }
        }
        resource "pvc_volume" "data" {
          name = "data"
          size = "2M"
        }""")
    tofu.apply()
    tofu.edit('description = "lan"', 'description = "office"')
    tofu.edit('"2M"', '"4M"')
    tofu.run("plan -out=saved")
    pvc("network modify 7 --mtu 1300")
    volume("modify data --protected on")
    tofu.run("apply saved")
    network = pvc("network info 7")["spec"]
    assert (network["description"], network["mtu"]) == ("office", 1300)
    assert volume("info data")["spec"]["protected"]

    tofu.run("plan -out=saved")
    pvc("network remove 7")
    pvc("network add 7 -d other -n other.example -i 10.8.0.0/24 -g 10.8.0.1")
    tofu.refuses("apply saved", "it is gone")
    assert pvc("network info 7")["spec"]["description"] == "other"


@pytest.mark.long
def test_an_update_neither_starts_nor_stops_a_vm_unless_its_plan_says_so(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "priority = 1\n nics"))
    tofu.apply()
    tofu.edit("priority = 1", 'priority = 2\n wait_for = "ipv4"\n wait_seconds = 1')
    tofu.run("plan -out=saved")
    pvc("vm disable a --yes")
    tofu.run("apply saved")
    assert (spec("a")["priority"], pvc("vm info a")["desired"]) == (2, "POWER_DISABLED")

    tofu.edit("priority = 2", "priority = 2\n running = false")
    tofu.apply()
    tofu.edit("priority = 2", "priority = 3")
    tofu.run("plan -out=saved")
    pvc("vm start a")
    tofu.run("apply saved")
    assert (spec("a")["priority"], pvc("vm info a")["desired"]) == (3, "POWER_ON")


@pytest.mark.long
def test_an_update_does_not_start_a_failed_vm_that_is_to_be_off(start_cluster):
    start_cluster("--hosts 1")
    boot = 'boot = { kernel = "/var/lib/pvc/volumes/shared/missing" }'
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", f"running = false\n restart = {{ max_restarts = 0 }}\n {boot}\n nics"))
    tofu.apply()
    refused("vm start a", "there is no kernel")
    tofu.edit(boot, "")
    tofu.apply()
    assert (pvc("vm info a")["desired"], boots("a")) == ("POWER_OFF", "1")


@pytest.mark.long
def test_a_nic_follows_the_description_that_it_names(start_cluster):
    start_cluster("--hosts 1")
    pvc("network add 8 -d lan -n old.example -i 10.8.0.0/24 -g 10.8.0.1")
    tofu = Tofu(HEADER + """
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          nics    = { main = { network = "lan" } }
        }""")
    tofu.apply()
    pvc("network modify 8 -d retired")
    pvc("network add 9 -d lan -n new.example -i 10.9.0.0/24 -g 10.9.0.1")
    tofu.apply()
    assert spec("a")["nics"][0]["network"] == "9"


@pytest.mark.long
def test_imported_rules_keep_the_order_in_which_they_are_checked(start_cluster):
    start_cluster("--hosts 1")
    pvc("network add 7 -d lan -n lan.example -i 10.7.0.0/24 -g 10.7.0.1")
    pvc("network acl add lan web --in --accept --order 20")
    pvc("network acl add lan banned --in --from 192.0.2.0/24 --drop --order 10")
    tofu = Tofu(HEADER + 'import {\n to = pvc_network.lan\n id = "lan"\n}\n')
    tofu.run("plan -generate-config-out=lan.tf")
    generated = Path("lan.tf").read_text()
    assert generated.index('"banned"') < generated.index('"web"')
    tofu.apply()


def test_a_list_that_turns_out_empty_opens_no_firewall(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM + """
        resource "pvc_network" "db" {
          vni         = 8
          description = "db"
          managed     = { domain = "db.example", ipv4 = { subnet = "10.8.0.0/24", gateway = "10.8.0.1" } }
          rules = [
            { name = "web", direction = "in", protocol = "tcp", sources = ["10.7.0.5"], ports = [{ first = 5432 }], action = "accept" },
            { name = "nothing-else", direction = "in", action = "drop" },
          ]
        }""")
    tofu.run("apply -auto-approve -target=pvc_network.db")
    rules = pvc("network info 8")["acl"]
    # The VM gets no lease, and only the apply learns that.
    tofu.edit('["10.7.0.5"]', "pvc_vm.a.ip_addresses")
    tofu.refuses("apply -auto-approve", "sources is an empty list")
    assert pvc("network info 8")["acl"] == rules
    tofu.edit("sources = pvc_vm.a.ip_addresses", "destinations = []")
    tofu.refuses("plan", "destinations is an empty list")
    tofu.edit("destinations = []", "destinations = null")
    tofu.apply()
    tofu.edit("[{ first = 5432 }]", "[]")
    tofu.refuses("plan", "ports is an empty list")


@pytest.mark.long
def test_the_apply_after_an_interrupted_shutdown_waits_for_it(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("shutdown_grace_seconds = 1", "shutdown_grace_seconds = 3600\n wait_seconds = 2"))
    tofu.apply()
    tofu.edit("vcpus  = 1", "vcpus = 1\n running = false")
    with subprocess.Popen([TOFU, "apply", "-auto-approve"], env=tofu.environment, start_new_session=True) as apply:
        wait_for("its shutdown", lambda: pvc("vm info a")["status"]["phase"] == "VM_PHASE_SHUTTING_DOWN")
        os.killpg(apply.pid, signal.SIGINT)
        assert apply.wait(60) == 1
    tofu.refuses("apply -auto-approve", "waited 2 s for its shutdown")
    pvc("vm stop a --yes")
    tofu.apply()


@pytest.mark.long
def test_the_waits_of_an_apply_share_one_limit(start_cluster):
    """The shutdown uses 30 of the 40 s, and an address never comes."""
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("shutdown_grace_seconds = 1", "shutdown_grace_seconds = 30\n allow_restart = true"))
    tofu.apply()
    tofu.edit("vcpus  = 1", "vcpus = 2")
    with subprocess.Popen([TOFU, "apply", "-auto-approve"], env=tofu.environment, start_new_session=True) as apply:
        wait_for("its shutdown", lambda: pvc("vm info a")["status"]["phase"] == "VM_PHASE_SHUTTING_DOWN")
        os.killpg(apply.pid, signal.SIGINT)
        assert apply.wait(60) == 1
    tofu.edit("vcpus = 2", 'vcpus = 2\n wait_for = "ipv4"\n wait_seconds = 40')
    began = time.monotonic()
    tofu.refuses("apply -auto-approve", "waited 40 s for ipv4")
    assert time.monotonic() - began < 52


@pytest.mark.long
def test_a_guest_that_keeps_its_vcpus_is_restarted_if_that_is_allowed(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("vcpus  = 1", "vcpus = 3\n max_vcpus = 4\n wait_seconds = 60"))
    tofu.apply()
    tofu.edit("vcpus = 3", "vcpus = 2")
    tofu.apply()
    assert boots("a") == "1" and pvc("vm info a")["status"]["restartPending"]
    tofu.edit("vcpus = 2", "vcpus = 1\n allow_restart = true")
    tofu.apply()
    assert boots("a") == "2" and not pvc("vm info a")["status"].get("restartPending")


@pytest.mark.parametrize(("old", "new"), [("vcpus  = 1", "vcpus = 2"), ('"scsi"', '"virtio"')], ids=["restart", "shutdown"])
@pytest.mark.long
def test_the_apply_after_an_interrupted_restart_boots_the_guest_once(start_cluster, old, new):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("shutdown_grace_seconds = 1", "shutdown_grace_seconds = 15\n allow_restart = true"))
    tofu.apply()
    tofu.edit(old, new)
    with subprocess.Popen([TOFU, "apply", "-auto-approve"], env=tofu.environment, start_new_session=True) as apply:
        wait_for("its shutdown", lambda: pvc("vm info a")["status"]["phase"] == "VM_PHASE_SHUTTING_DOWN")
        os.killpg(apply.pid, signal.SIGINT)
        assert apply.wait(60) == 1
    tofu.apply()
    assert boots("a") == "2"
