"""What becomes of volumes when the provider changes, replaces and destroys VMs. After each apply, a second plan must be empty."""

import json
import subprocess
from itertools import combinations

import pytest

from rig.cluster import volume, volumes
from rig.disks import MIB, make_disk
from rig.process import pvc, refused, wait_for
from rig.tofu import HEADER, ONE_VM, TOFU, Tofu, make_image, spec

pytestmark = [pytest.mark.root, pytest.mark.needs(TOFU)]


@pytest.mark.long
def test_a_boot_disk_is_taken_back_after_its_apply_has_failed(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "allow_restart = true\n nics"))
    tofu.apply()
    change = 'boot_disk = "data"\n wait_for = "ipv4"\n wait_seconds = 1\n allow_restart'
    tofu.edit("allow_restart", change)
    tofu.refuses("apply -auto-approve", "waited 1 s for ipv4")
    assert [disk["volume"] for disk in spec("a")["disks"]] == ["a-data", "a-root"]
    tofu.edit(change, "allow_restart")
    tofu.apply()
    assert [disk["volume"] for disk in spec("a")["disks"]] == ["a-root", "a-data"]


@pytest.mark.long
def test_the_boot_order_stays_as_written_when_the_devices_change(start_cluster):
    start_cluster("--hosts 1")
    order = ["disk", "disk2", "network2"]
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", f"running = false\n boot_order = {json.dumps(order)}\n nics"))
    tofu.apply()
    tofu.edit("disks = { root", 'boot_disk = "green"\n disks = { green = { size = "2M" }, root')
    tofu.apply()
    assert spec("a")["disks"][0]["volume"] == "a-green"
    assert spec("a")["bootOrder"] == order
    tofu.edit("nics ", 'first_nic = "two"\n nics ')
    tofu.apply()
    assert spec("a")["bootOrder"] == order


def test_a_replacement_loses_no_data_that_the_plan_does_not_name(start_cluster):
    start_cluster("--hosts 1")
    make_image()
    pvc("image add os image.raw")
    tofu = Tofu(HEADER + ONE_VM.replace("vcpus  = 1", "vcpus = 1\n running = false"))
    tofu.apply()
    data = volume("info a-data")["meta"]["uid"]

    tofu.edit('size = "4M"', 'image = "typo"')
    tofu.refuses("plan", "which does not exist")
    tofu.edit('"typo"', '"a-root"')
    tofu.refuses("plan", "would be deleted before disk root is copied from it")
    tofu.edit('"a-root"', '"os"')
    tofu.edit("one = {", "One = {")
    tofu.refuses("plan", "bad-name")
    tofu.edit("One = {", "one = {")
    tofu.edit('size = "2M", delete_with_vm = true', 'volume = "a-data"')
    tofu.refuses("plan", "would delete the volume of disk data")
    tofu.edit('image = "os"', 'size = "4M"')
    tofu.refuses("plan -replace=pvc_vm.a", "would delete the volume of disk data")
    tofu.run("taint pvc_vm.a")
    tofu.refuses("plan", "would delete the volume of disk data")
    tofu.refuses("plan -refresh=false", "tofu untaint")
    tofu.run("untaint pvc_vm.a")
    tofu.apply()

    tofu.edit('size = "4M"', 'image = "os"')
    assert "forces replacement" in tofu.apply()
    assert volume("info a-data")["meta"]["uid"] == data
    volume("rename os gone")
    tofu.refuses("plan -replace=pvc_vm.a", "which does not exist")
    volume("rename gone os")

    tofu.edit("vcpus = 1", 'vcpus = 1\n cloud_init = { user = "ops" }')
    tofu.apply()
    tofu.edit('cloud_init = { user = "ops" }', "")
    tofu.apply()
    assert not spec("a")["cloudInit"]["user"]

    tofu.edit(", delete_with_vm = true", "")
    tofu.apply()
    tofu.refuses("plan -replace=pvc_vm.a", "volume a-root stays")
    tofu.run("taint pvc_vm.a")
    tofu.edit('image = "os"', 'image = "os", delete_with_vm = true')
    tofu.refuses("plan", "volume a-root stays")


@pytest.mark.long
def test_a_new_vm_takes_volumes_of_one_that_stays(start_cluster):
    start_cluster("--hosts 1")
    make_image()
    pvc("image add os image.raw")
    cd = 'cd = { volume = "os", cdrom = true, delete_with_vm = true }'
    data = 'data = { size = "2M", delete_with_vm = true },'

    def vm(name, disks, more=""):
        return f'resource "pvc_vm" "{name}" {{\n name = "{name}"\n vcpus = 1\n memory = "32M"\n running = false\n' + (
            f' disks = {{ root = {{ size = "1M" }}, {disks} }}\n {more}\n}}\n'
        )

    tofu = Tofu(HEADER + vm("a", f"{data} {cd}") + "# more")
    tofu.apply()
    tofu.edit(data, "")
    tofu.edit("# more", vm("b", 'data = { volume = "a-data" }', "depends_on = [pvc_vm.a]") + vm("c", cd))
    assert "replacement" not in tofu.apply()
    assert [[disk["volume"] for disk in spec(name)["disks"]] for name in "bc"] == [["b-root", "a-data"], ["c-root", "os"]]


def test_no_vm_gets_a_volume_that_is_deleted_with_another_one(start_cluster):
    start_cluster("--hosts 1")

    def vm(name, disks):
        settings = f'name = "{name}"\n vcpus = 1\n memory = "32M"\n running = false'
        return f'resource "pvc_vm" "{name}" {{\n {settings}\n disks = {{ {disks} }}\n}}\n'

    first = vm("a", 'data = { size = "2M", delete_with_vm = true }')
    tofu = Tofu(HEADER + first + vm("b", 'root = { size = "1M" }'))
    tofu.apply()
    tofu.edit('root = { size = "1M" }', 'root = { size = "1M" }, data = { volume = "a-data", size = "2M" }')
    tofu.edit('name = "b"', 'name = "b"\n depends_on = [pvc_vm.a]')
    tofu.refuses("plan -replace=pvc_vm.a", "may be deleted with it")
    tofu.edit("depends_on = [pvc_vm.a]", "")
    tofu.edit(first, "")
    tofu.refuses("plan", "may be deleted with it")


@pytest.mark.long
def test_no_vm_gets_a_volume_of_one_whose_replacement_is_planned_at_the_same_time(start_cluster):
    start_cluster("--hosts 1")
    make_image()
    pvc("image add os image.raw")

    def vm(name, disks):
        settings = f'name = "{name}"\n vcpus = 1\n memory = "32M"\n running = false'
        return f'resource "pvc_vm" "{name}" {{\n {settings}\n disks = {{ {disks} }}\n}}\n'

    own = 'root = { size = "4M", delete_with_vm = true }, data = { size = "2M", delete_with_vm = true }'
    tofu = Tofu(HEADER + vm("a", own) + vm("b", 'root = { size = "1M" }'))
    tofu.apply()
    tofu.edit(own, 'root = { image = "os", delete_with_vm = true }')
    tofu.edit('root = { size = "1M" }', 'root = { size = "1M" }, data = { volume = "a-data", size = "2M" }')
    for _ in range(5):
        tofu.refuses("plan", "may be deleted with it")


@pytest.mark.long
def test_a_destroy_keeps_a_disk_that_gets_a_volume_or_is_ignored(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          disks   = { root = { size = "4M" } }
        }
        resource "pvc_vm" "b" {
          name    = "b"
          vcpus   = 1
          memory  = "32M"
          running = false
          disks   = { root = { size = "6M" } }
        }""")
    tofu.apply()
    tofu.edit('size = "6M"', 'volume = "b-root", serial = "b-root"')
    tofu.apply()
    tofu.edit('size = "4M"', 'volume = "a-root"')
    tofu.run("destroy -auto-approve")
    assert pvc("vm list")["vms"] == []
    assert [volume(f"info {name}")["status"]["phase"] for name in ("a-root", "b-root")] == ["VOLUME_PHASE_READY"] * 2


@pytest.mark.long
def test_no_vm_is_destroyed_for_a_successor_that_cannot_get_its_disks(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "terraform_data" "release" {}
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          meta    = { release = terraform_data.release.id }
          disks   = { root = { size = "4M", delete_with_vm = true }, data = { size = "2M" } }
        }""")
    tofu.apply()
    data = volume("info a-data")["meta"]["uid"]
    for changed in ['size = "6M"', 'size = "2M", pool = "second"']:
        tofu.edit('size = "2M"', changed)
        tofu.refuses("plan -replace=pvc_vm.a", "a replacement neither enlarges nor moves it")
        # A value is unknown in this plan.
        tofu.refuses("plan -replace=pvc_vm.a -replace=terraform_data.release", "a replacement neither enlarges nor moves it")
        tofu.edit(changed, 'size = "2M"')

    tofu.edit("running = false", "running = false\n admin_only = true")
    tofu.refuses("plan", "volume a-data stays, and is not admin-only")
    tofu.edit("\n admin_only = true", "")

    volume("rename a-data ledger")
    tofu.refuses("plan -replace=pvc_vm.a", "in place of volume ledger")
    tofu.edit('size = "2M"', 'volume = "ledger"')
    tofu.apply("-replace=pvc_vm.a")
    assert [disk["volume"] for disk in spec("a")["disks"]] == ["a-root", "ledger"]
    assert volume("info ledger")["meta"]["uid"] == data


@pytest.mark.long
def test_a_destroy_respects_a_protected_volume_and_keeps_the_firmware_of_a_disk_that_stays(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          tpm     = true
          disks   = { root = { size = "4M" }, scratch = { size = "2M", delete_with_vm = true } }
        }""")
    tofu.apply()
    uid = pvc("vm info a")["meta"]["uid"]
    volume("modify a-scratch --protected on")
    tofu.refuses("destroy -auto-approve", "it is protected")
    assert [disk["volume"] for disk in spec("a")["disks"]] == ["a-root", "a-scratch"]

    volume("modify a-scratch --protected off")
    tofu.run("destroy -auto-approve")
    assert [found["meta"]["name"] for found in volumes()] == ["a-root"]
    assert volume("info a-root")["status"]["firmwareOf"] == [uid]


@pytest.mark.long
def test_the_next_destroy_deletes_a_volume_that_a_failed_one_has_left(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "pvc_vm" "a" {
          name   = "a"
          vcpus  = 1
          memory = "32M"
          # Its guest does not shut down, so the destroy waits for this long.
          shutdown_grace_seconds = 10
          disks = { root = { size = "4M" }, scratch = { size = "2M", delete_with_vm = true } }
        }""")
    tofu.apply()
    with subprocess.Popen([TOFU, "destroy", "-auto-approve"], env=tofu.environment) as destroy:
        wait_for("its shutdown", lambda: pvc("vm info a")["desired"] != "POWER_ON")
        volume("modify a-scratch --protected on")
        assert destroy.wait(120) == 1
    assert pvc("vm list")["vms"] == []
    tofu.refuses("destroy -auto-approve", "it is protected")
    assert "must be replaced" in tofu.run("plan")

    volume("modify a-scratch --protected off")
    tofu.run("destroy -auto-approve")
    assert [found["meta"]["name"] for found in volumes()] == ["a-root"]


@pytest.mark.long
def test_no_apply_succeeds_without_the_pool_and_the_size_of_a_disk(start_cluster):
    hosts = start_cluster("--hosts 1")
    hosts.local("exec hv1 -- mkdir -p /var/lib/pvc/own")
    pvc("storage pool add own --local-directory /var/lib/pvc/own")
    wait_for("the pool", lambda: "own" in pvc("node info hv1")["status"]["storage"]["pools"])
    data = 'resource "pvc_volume" "data" {\n name = "old"\n size = "2M"\n pool = "own"\n node = "hv1"\n}\n'
    tofu = Tofu(HEADER + ONE_VM + data)
    tofu.edit("disks = { ", 'running = false\n disks = { more = { volume = pvc_volume.data.name, pool = "shared" }, ')
    tofu.refuses("apply -auto-approve", "disk-pool-fixed")
    tofu.edit(', pool = "shared"', "")
    tofu.apply()

    tofu.edit('"old"', '"new"')
    tofu.edit('name = "new"\n size = "2M"', 'name = "new"')
    tofu.edit("pvc_volume.data.name", 'pvc_volume.data.name, size = "8M"')
    tofu.apply()
    assert int(volume("info new")["spec"]["sizeBytes"]) == 8 * MIB


@pytest.mark.long
def test_a_disk_that_others_add_does_not_take_the_key_of_another_one(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "running = false\n nics"))
    tofu.apply()
    pvc("vm disk add a data:2M,bus=scsi")
    tofu.run("apply -refresh-only -auto-approve")
    assert "volume data stays" in tofu.run("plan")
    tofu.run("destroy -auto-approve")
    assert [found["meta"]["name"] for found in volumes()] == ["data"]


@pytest.mark.long
def test_an_image_is_renamed_while_it_is_in_a_drive(start_cluster):
    start_cluster("--hosts 1")
    make_image()
    tofu = Tofu(HEADER + ONE_VM + 'resource "pvc_image" "cd" {\n name = "old"\n source = "image.raw"\n}\n')
    tofu.edit("disks = { ", "running = false\n disks = { cd = { volume = pvc_image.cd.name, cdrom = true }, ")
    tofu.apply()
    tofu.edit('"old"', '"new"')
    tofu.apply()
    assert [disk["volume"] for disk in spec("a")["disks"] if disk["cdrom"]] == ["new"]


@pytest.mark.long
def test_a_forced_replacement_deletes_no_volume_whose_key_is_removed(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "running = false\n nics"))
    tofu.apply()
    tofu.edit(', data = { size = "2M", delete_with_vm = true, bus = "scsi" }', "")
    tofu.refuses("apply -auto-approve -replace=pvc_vm.a", "would delete volume a-data")
    tofu.apply()
    tofu.apply("-replace=pvc_vm.a")
    assert [found["meta"]["name"] for found in volumes()] == ["a-data", "a-root"]


@pytest.mark.long
def test_a_volume_keeps_its_serial_number_under_the_key_of_another_one(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          disks   = merge(
            { root = { size = "4M" } },
            { for index, name in ["logs", "ledger"] : "data${index}" => { volume = name, size = "2M" } },
          )
        }""")
    tofu.apply()
    for old, new, names in [('"logs", ', "", ["ledger"]), ('"ledger"', '"cache", "ledger"', ["cache", "ledger"])]:
        tofu.edit(old, new)
        tofu.apply()
        assert {disk["volume"]: disk["serial"] for disk in spec("a")["disks"]} == {name: name for name in ["a-root", *names]}


def add_small_pool_and_large_image(hosts):
    hosts.local("exec hv1 mkdir /var/lib/pvc/small")
    hosts.local("exec hv1 mount -t tmpfs -o size=4M small /var/lib/pvc/small")
    pvc("storage pool add small --local-directory /var/lib/pvc/small")
    make_disk("large", 16 * MIB, 16, MIB)
    pvc("image add large large --pool shared")


@pytest.mark.long
def test_no_vm_is_destroyed_for_a_successor_that_the_cluster_refuses(start_cluster):
    hosts = start_cluster("--hosts 1")
    make_image()
    pvc("image add os image.raw")
    add_small_pool_and_large_image(hosts)
    refused("storage volume clone large broken --pool small", "full")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "running = false\n nics"))
    tofu.edit("delete_with_vm = true, bus", "bus")
    tofu.apply()
    tofu.edit('size = "4M"', 'image = "os"')
    for old, new, reason in [
        ("vcpus  = 1", "vcpus = 3\n sockets = 2", "vcpus-of-topology"),
        ('"32M"', '"4T"', "fits-a-node"),
        ('image = "os"', 'image = "os", pool = "typo"', "pool-must-exist"),
        ('image = "os"', 'image = "os", image_snapshot = "typo"', "must-exist"),
        ('image = "os"', 'image = "os", cache = "writeback"', "cache-safe"),
        ('image = "os"', 'image = "broken"', "not ready"),
    ]:
        tofu.edit(old, new)
        tofu.refuses("plan", reason)
        tofu.edit(new, old)
    later = 'disks = { later = { volume = "later" },'
    tofu.edit('"32M"', '"4T"')
    tofu.edit("disks = {", later)
    tofu.refuses("plan", "fits-a-node")
    tofu.edit(later, "disks = {")
    tofu.edit('"4T"', '"32M"')
    assert "forces replacement" in tofu.apply()


@pytest.mark.long
def test_no_vm_is_destroyed_for_a_successor_without_its_network_or_name(start_cluster):
    start_cluster("--hosts 1")
    pvc("vm create other --vcpus 1 --memory 32M --nic bridge=vmbr0,mac=52:54:00:00:00:09")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "running = false\n nics"))
    tofu.apply()
    for old, new, reason in [
        ("pvc_network.lan.description", '"typo"', "network typo does not exist"),
        ("pvc_network.lan.description", '"8"', "network 8 does not exist"),
        ("one = { network", 'one = { mac = "52:54:00:00:00:09", network', "mac-unique"),
        ("one = { network", 'one = { addresses = ["10.8.0.5"], network', "nic-address"),
        ('name   = "a"', 'name = "other"', "name-taken"),
    ]:
        tofu.edit(old, new)
        tofu.refuses("plan -replace=pvc_vm.a", reason)
        tofu.edit(new, old)

    tofu.edit("pvc_network.lan.description", "pvc_network.lan.vni")
    tofu.edit("vni         = 7", "vni = 8")
    tofu.edit('description = "lan"', 'description = "front"')
    tofu.apply("-replace=pvc_vm.a")
    assert [nic["network"] for nic in spec("a")["nics"]] == ["8", "8"]


@pytest.mark.long
def test_no_new_vm_counts_as_the_successor_of_one_whose_disk_it_takes(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          disks   = { data = { volume = "ledger", size = "2M", delete_with_vm = true } }
        }""")
    tofu.apply()
    tofu.edit('"pvc_vm" "a"', '"pvc_vm" "b"')
    tofu.edit('"a"', '"b"')
    for _ in range(5):
        tofu.refuses("plan", "may be deleted with it")


@pytest.mark.long
def test_no_unknown_value_hides_what_is_wrong_with_a_replacement(start_cluster):
    start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "terraform_data" "release" { input = "2M" }
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          meta    = { release = terraform_data.release.id }
          disks   = { data = { size = "2M", delete_with_vm = true } }
          nics    = { main = { bridge = "vmbr0" } }
        }""")
    tofu.apply()
    later = 'vni = 8\n description = "later"\n managed = { domain = "later.example", ipv4 = { subnet = "10.8.0.0/24" } }'
    tofu.edit('resource "pvc_vm"', f'resource "pvc_network" "later" {{\n {later}\n}}\nresource "pvc_vm"')
    both = "-replace=pvc_vm.a -replace=terraform_data.release"
    for old, new in [
        ('name    = "a"', 'name = "a-${terraform_data.release.id}"'),
        ('bridge = "vmbr0"', "bridge = terraform_data.release.id"),
        ('bridge = "vmbr0"', "network = pvc_network.later.description"),
    ]:
        tofu.edit(old, new)
        tofu.run(f"plan {both}")
        tofu.edit('"32M"', '"4T"')
        tofu.refuses(f"plan {both}", "fits-a-node")
        tofu.edit('"4T"', '"32M"')
        tofu.edit(new, old)

    # With an unknown part, the whole result of `try` is unknown.
    tofu.edit('{ data = { size = "2M", delete_with_vm = true } }', "try({ data = { size = terraform_data.release.output } }, {})")
    tofu.refuses(f"plan {both}", "disks is known only after the apply")
    tofu.run("apply -auto-approve -replace=terraform_data.release -target=terraform_data.release")
    tofu.refuses("plan -replace=pvc_vm.a", "would delete the volume of disk data")


@pytest.mark.long
def test_no_volume_is_replaced_for_an_origin_that_may_be_the_same(start_cluster):
    start_cluster("--hosts 1")
    volume("add base 2M")
    tofu = Tofu(HEADER + """
        resource "terraform_data" "base" { input = "base" }
        resource "pvc_volume" "data" {
          name     = "data"
          clone_of = terraform_data.base.output
        }""")
    tofu.apply()
    tofu.refuses("plan -replace=terraform_data.base", "clone_of is known only after the apply")
    tofu.apply("-replace=terraform_data.base -target=terraform_data.base")


@pytest.mark.long
def test_a_volume_is_not_mistaken_for_one_that_was_created_with_it(start_cluster):
    hosts = start_cluster("--hosts 1")
    tofu = Tofu(HEADER + """
        resource "pvc_volume" "data" {
          for_each = toset([for number in range(10) : "data${number}"])
          name     = each.key
          size     = "1M"
        }""")
    tofu.apply()
    # Of so many at once, some are created in the same millisecond.
    created = {found["meta"]["name"]: found["meta"]["createTime"] for found in volumes()}
    old, new = max(combinations(created, 2), key=lambda pair: created[pair[0]] == created[pair[1]])
    volume(f"rename {old} retired")
    volume(f"rename {new} {old}")
    # A move gives it another uid.
    (hosts.folder / "shared/second").mkdir()
    pvc("storage pool add second --directory /var/lib/pvc/volumes/shared/second")
    volume(f"move {old} second")
    tofu.edit('"data${number}"', f'"data${{number}}" if "data${{number}}" != "{old}"')
    tofu.edit("= each.key", f'= each.key == "{new}" ? "{old}" : each.key')
    tofu.apply()
    assert [found["meta"]["name"] for found in volumes() if found["spec"]["pool"] == "second"] == [old]
    assert {found["meta"]["name"] for found in volumes()} == set(created) - {new}


@pytest.mark.long
def test_no_vm_is_destroyed_for_a_copy_of_an_image_on_another_node(start_cluster):
    hosts = start_cluster("--hosts 3")
    for host in ("hv1", "hv2", "hv3"):
        hosts.local(f"exec {host} -- mkdir -p /var/lib/pvc/own")
    pvc("storage pool add own --local-directory /var/lib/pvc/own")
    wait_for("the pool", lambda: all("own" in pvc(f"node info {host}")["status"]["storage"]["pools"] for host in ("hv1", "hv2")))
    make_image()
    pvc("image add os image.raw --pool own")
    volume("add ledger 2M --pool own --node hv2")
    tofu = Tofu(HEADER + """
        resource "pvc_vm" "a" {
          name    = "a"
          vcpus   = 1
          memory  = "32M"
          running = false
          disks   = { root = { size = "4M", pool = "own", delete_with_vm = true }, data = { volume = "ledger" } }
        }""")
    tofu.apply()
    tofu.edit('size = "4M"', 'image = "os"')
    tofu.refuses("plan", "volume-on-node")
    volume("move os shared")
    assert "forces replacement" in tofu.apply()


@pytest.mark.long
def test_no_plan_deletes_a_volume_that_it_copies(start_cluster):
    start_cluster("--hosts 1")

    def vm(name, disk):
        settings = f'name = "{name}"\n vcpus = 1\n memory = "32M"\n running = false'
        return f'resource "pvc_vm" "{name}" {{\n {settings}\n disks = {{ data = {{ {disk} }} }}\n}}\n'

    def own(name, setting):
        return f'resource "pvc_volume" "{name}" {{\n name = "{name}"\n {setting}\n}}\n'

    old = vm("a", 'size = "2M", delete_with_vm = true') + own("ledger", 'size = "2M"')
    tofu = Tofu(HEADER + old)
    tofu.apply()
    copies = [vm("b", 'image = "a-data"'), own("archive", 'clone_of = "ledger"')]
    for copy in copies:
        tofu.edit(old, copy)
        tofu.refuses("plan", "this plan deletes it, and copies it")
        tofu.edit(copy, old + copy)
        tofu.refuses("plan -replace=pvc_vm.a -replace=pvc_volume.ledger", "this plan deletes it, and copies it")
        tofu.edit(old + copy, old)
    tofu.edit(old, old + "".join(copies))
    tofu.run("plan -destroy")
    tofu.apply()
    tofu.edit(old, "")
    tofu.apply()
    assert [found["meta"]["name"] for found in volumes()] == ["archive", "b-data"]


@pytest.mark.long
def test_a_vm_is_destroyed_without_the_copy_in_its_drive(start_cluster):
    start_cluster("--hosts 1")
    make_image()
    pvc("image add os image.raw")
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "running = false\n nics"))
    tofu.edit("disks = {", 'disks = { tools = { image = "os", cdrom = true },')
    tofu.apply()
    tofu.run("destroy -auto-approve")
    assert sorted(volume["meta"]["name"] for volume in pvc("storage volume list")["volumes"]) == ["a-tools", "os"]


@pytest.mark.long
def test_a_volume_that_could_not_be_created_is_not_kept_for_the_successor(start_cluster):
    hosts = start_cluster("--hosts 1")
    add_small_pool_and_large_image(hosts)
    tofu = Tofu(HEADER + ONE_VM.replace("nics ", "running = false\n nics"))
    tofu.edit('size = "2M", delete_with_vm = true, bus = "scsi"', 'image = "large", pool = "small"')
    tofu.refuses("apply -auto-approve", "a-data")
    tofu.edit('pool = "small"', 'pool = "shared"')
    tofu.apply()
    hosts.holds("a-data", "large")
