"""Follows docs/from-python-pvc.md with a real Ceph, compares the disks, and boots Debian under the device names of its old hypervisors."""

import json
import os
import re
import subprocess
import time
from pathlib import Path

import pytest

from rig.cluster import volume, volumes
from rig.disks import MIB, compare, make_disk
from rig.old_site import BACKUP, OldSite
from rig.process import pvc, refused, run, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("ceph-osd")]

IMAGES = ["Shop_1_sda", "Shop_1_sdb", "wiki_sda", "standby_sda", "Spare_disk"]
VMS = int(os.environ.get("PVC_IMPORTED_VMS", "100"))
PROXMOX = """\
name: pve
memory: 512
boot: order=scsi0
scsihw: virtio-scsi-single
scsi0: local:vm-7-disk-0
net0: virtio=BC:24:11:00:00:07,bridge=vmbr0
"""


@pytest.fixture
def site(start_cluster) -> OldSite:
    site = OldSite(start_cluster("--hosts 2"))
    site.connect()
    return site


def vms() -> list[str]:
    return [vm["meta"]["name"] for vm in pvc("vm list").get("vms", [])]


def write(site: OldSite, image: str, file: str, size: int = 8 * MIB) -> None:
    make_disk(file, size, 3, 100_000)
    if image in site.images():
        run(f"qemu-img convert -n -f raw -O raw {file} {site.address(image)}")
    else:
        site.rbd(f"create --size {size}B vms/{image}")
        run(f"qemu-img convert -n --target-is-zero -f raw -O raw {file} {site.address(image)}")


def holds(site: OldSite, image: str, file: str) -> None:
    site.rbd(f"export --no-progress vms/{image} exported")
    compare(file, "exported")
    os.remove("exported")


def clear(site: OldSite) -> None:
    for vm in vms():
        pvc(f"vm remove {vm}")
    for one in volumes():
        volume(f"remove {one['meta']['name']}")
    for image in site.images():
        site.rbd(f"snap purge --no-progress vms/{image}")
        site.rbd(f"rm --no-progress vms/{image}")


def test_a_site_moves_host_by_host(site: OldSite) -> None:
    """The second host is in maintenance until its turn."""
    pvc("node flush hv2")
    for image in IMAGES[:2]:
        write(site, image, f"{image}.earlier")
        site.rbd(f"snap create --no-progress vms/{image}@Before_Upgrade")
    for image in IMAGES:
        write(site, image, image)
    before = site.images()
    plan = pvc(f"cluster import {BACKUP} --dry-run")
    assert len(plan["parts"]) == 7 and not vms() and not pvc("network list").get("networks"), plan

    Path("bad.json").write_text(BACKUP.read_text().replace("domain, ntp", "domain, nonesuch"))
    refused("cluster import bad.json", "nft refuses it")
    with site.opened("Shop_1_sdb"):
        refused(f"cluster import {BACKUP} --vm Shop_1", "vms/Shop_1_sdb: it is open")
    assert site.images() == before and not vms() and not volumes()
    pvc(f"cluster import {BACKUP} --vm Shop_1")
    site.hosts.holds("shop-1-root", "Shop_1_sda")
    pvc("vm start shop-1")
    line = site.hosts.local("exec hv1 cat /var/log/libvirt/qemu/shop-1.log")
    for words in ('"device_id":"drive-scsi0-0-0-1"', '"mac":"52:54:00:61:00:01","bus":"pci.0","addr":"0x2"', "-uuid 7c2e0b14"):
        assert words in line, (words, line)
    wait_for("the rules", lambda: "tcp dport != 22 tcp dport != 8080 log" in site.hosts.local("exec hv1 nft list table inet pvc"))

    pvc("node ready hv2")
    pvc(f"cluster import {BACKUP}")
    assert vms() == ["shop-1", "wiki"] and [name for name in site.images() if name in IMAGES] == ["standby_sda"]
    site.hosts.holds("spare-disk", "Spare_disk")
    pvc("vm start wiki --node hv2")
    pvc("vm migrate wiki --node hv1")

    pvc("backup repository add vault --directory /var/lib/pvc/volumes/shared/vault")
    for vm in vms():
        pvc(f"backup create {vm}")
        pvc(f"vm stop {vm}")
    pvc("vm snapshot rollback shop-1 before-upgrade")
    site.hosts.holds("shop-1-disk2", "Shop_1_sdb.earlier")
    pvc("backup restore shop-1 --as again")
    site.hosts.holds(pvc("vm info again")["spec"]["disks"][1]["volume"], "Shop_1_sdb")
    pvc("vm remove again")

    pvc("vm undefine wiki")
    pvc(f"cluster import {BACKUP} --vm wiki")
    refused("storage volume release wiki-root", "pvc vm undefine wiki")
    for vm in vms():
        pvc(f"vm undefine {vm}")
    for one in volumes():
        volume(f"release {one['meta']['name']}")
    assert site.images() == before, site.images()
    holds(site, "wiki_sda", "wiki_sda")
    holds(site, "Shop_1_sda@Before_Upgrade", "Shop_1_sda.earlier")
    clear(site)


def test_single_images(site: OldSite) -> None:
    write(site, "Data_1", "large", 1 << 40)
    site.rbd("snap create --no-progress vms/Data_1@A_1")
    site.rbd("snap protect vms/Data_1@A_1")
    refused("storage volume adopt vms/Data_1", "protected")
    site.rbd("snap unprotect vms/Data_1@A_1")
    refused("storage volume adopt vms/missing", "no such image")
    refused("storage volume adopt shared/Data_1", "no pool shared in Ceph")
    with site.opened("Data_1"):
        refused("storage volume adopt vms/Data_1", "it is open")
    assert not volumes() and site.images() == {"Data_1": ["A_1"]}

    # An interrupted rename leaves a second name.
    run("rados -c ceph.conf -p vms get rbd_id.Data_1 alias")
    volume("adopt vms/Data_1")
    assert "createTime" in volume("info data-1")["status"]["snapshots"][0]
    assert volume("info data-1")["status"]["sizeBytes"] == str(1 << 40)
    run(f"qemu-img dd -f raw count=256 bs=512 if={site.address(volume('info data-1')['meta']['uid'])} of=head")
    with open("large", "rb") as file:
        assert Path("head").read_bytes() == file.read(256 * 512)
    run("rados -c ceph.conf -p vms put rbd_id.Data_1 alias")
    volume("release data-1")
    assert site.images() == {"Data_1": ["A_1"]}

    volume("adopt vms/Data_1")
    site.rbd("create --size 1M vms/Data_1")
    volume("snapshot rename data-1 a-1 first")
    volume("snapshot add data-1 a-1")
    before = site.images()
    refused("storage volume release data-1", "another image has this name")
    assert site.images() == before and volume("info data-1")["status"]["phase"] == "VOLUME_PHASE_READY"
    site.rbd("rename vms/Data_1 vms/other")
    volume("release data-1")
    assert site.images() == {"Data_1": ["A_1", "a-1"], "other": []}

    site.rbd("export --no-progress --export-format 2 vms/other vms.other.rbdimg")
    refused("storage volume import other vms.other.rbdimg", "rbd import --export-format 2")
    site.rbd("import --no-progress --export-format 2 vms.other.rbdimg vms/imported")
    volume("adopt vms/imported")
    volume("remove imported")
    # Not `clear`: without an object map, Ceph needs many minutes to remove a terabyte.
    assert site.images() == {"Data_1": ["A_1", "a-1"], "other": []}
    assert "watcher=" not in site.rbd("status vms/Data_1")


def test_a_rollback_to_a_snapshot_from_before_the_object_map(site: OldSite) -> None:
    write(site, "data", "earlier")
    site.rbd("snap create --no-progress vms/data@old")
    write(site, "data", "later")
    site.rbd("feature enable vms/data object-map fast-diff")
    site.rbd("object-map rebuild --no-progress vms/data")
    volume("adopt vms/data")
    volume("snapshot rollback data old")
    site.hosts.holds("data", "earlier")
    holds(site, volume("info data")["meta"]["uid"], "earlier")
    clear(site)


def test_a_rollback_that_ceph_refuses_leaves_the_volume_usable(site: OldSite) -> None:
    def allow(caps: dict[str, str]) -> None:
        words = [word for pair in caps.items() for word in pair]
        subprocess.run(["ceph", "-c", "ceph.conf", "auth", "caps", "client.pvc", *words], check=True, timeout=60)

    write(site, "data", "earlier")
    site.rbd("snap create --no-progress vms/data@old")
    write(site, "data", "later")
    volume("adopt vms/data")
    volume("snapshot add data spare")
    (user,) = json.loads(run("ceph -c ceph.conf auth get client.pvc --format json"))
    allow(user["caps"] | {"osd": "profile rbd-read-only pool=vms"})
    refused("storage volume snapshot rollback data spare", "not permitted")
    allow(user["caps"])
    # After a rollback that may have written, this is refused.
    volume("snapshot remove data spare")
    site.hosts.holds("data", "later")
    volume("snapshot rollback data old")
    site.hosts.holds("data", "earlier")
    # By this, a later attempt knows that one has begun.
    image = json.loads(site.rbd(f"info --format json vms/{volume('info data')['meta']['uid']}"))
    begun = run(f"rados -c ceph.conf --pool vms getomapval rbd_header.{image['id']} metadata_pvc.rollback /dev/stdout")
    assert re.fullmatch(r"[0-9a-f-]{36}", begun), begun
    clear(site)


def test_an_import_adopts_images_and_copies_the_rest(site: OldSite) -> None:
    Path("7.conf").write_text(PROXMOX.replace("local:vm-7-disk-0", "ceph:vm-7-disk-0,size=8M\nscsi1: lvm:data"))
    write(site, "vm-7-disk-0", "system")
    write(site, "larger", "larger", 16 * MIB)
    make_disk("data", 4 * MIB, 1, 100_000)
    line = "vm import 7.conf --network vmbr0= --disk scsi0=rbd:vms/"
    refused(f"{line}larger", "has 16777216 bytes")
    refused(f"{line}missing", "no such image")
    with site.opened("vm-7-disk-0"):
        refused(f"{line}vm-7-disk-0", "it is open")
        pvc(f"{line}vm-7-disk-0 --ahead")
        assert set(site.images()) == {"vm-7-disk-0", "larger"}
    pvc(f"{line}vm-7-disk-0")
    holds(site, volume("info pve-root")["meta"]["uid"], "system")
    volume("export pve-disk2 exported")
    compare("data", "exported")
    pvc("vm start pve")
    pvc("vm stop pve")
    pvc("vm undefine pve")
    volume("release pve-root")
    assert set(site.images()) == {"vm-7-disk-0", "larger"}
    clear(site)


def test_many_vms_and_a_crash(site: OldSite) -> None:
    tree = json.loads(BACKUP.read_text())
    wiki = {path: text for path, text in tree.items() if "-000000000002" in path}
    tree = {path: text for path, text in tree.items() if not path.startswith(("/domains", "/ceph"))}
    for number in range(VMS):
        text = json.dumps(wiki).replace("000000000002", f"1{number:011}").replace("wiki", f"VM_{number}")
        tree.update(json.loads(text.replace("61:00:02", f"62:{number >> 8:02x}:{number & 255:02x}")))
        site.rbd(f"create --size 4M vms/VM_{number}_sda")
    Path("many.json").write_text(json.dumps(tree))
    with subprocess.Popen("pvc -q cluster import many.json".split()) as command:
        wait_for("the first VMs", lambda: any(not name.startswith("VM_") for name in site.images()), every=0.1)
        assert command.poll() is None
        command.kill()
    site.hosts.local("kill hv1")
    site.hosts.local("kill hv2 --what host")
    wait_for("the leader", lambda: pvc("vm list"))
    pvc("cluster import many.json")
    assert len(vms()) == VMS and sorted(site.images()) == sorted(one["meta"]["uid"] for one in volumes())
    assert not re.findall(r"rbd_id\.VM_.*", run("rados -c ceph.conf -p vms ls"))
    site.hosts.local("start hv2")
    clear(site)


def installed_debian(file: str, serial: str, network: str) -> None:
    """It finds its root only by this serial number, and configures only this NIC."""
    volume(f"export debian-13 {file}")
    partitions = json.loads(run(f"sfdisk --json {file}"))["partitiontable"]["partitions"]
    root = f"{file}?offset={partitions[0]['start'] * 512}"
    device = f"/dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_{serial}-part1"

    def debugfs(command: str) -> str:
        return subprocess.check_output(["debugfs", "-w", "-R", command, root], stderr=subprocess.DEVNULL, text=True, timeout=60)

    for path, text in {
        "/boot/grub/grub.cfg": re.sub(r"root=UUID=\S+", f"root={device}", debugfs("cat /boot/grub/grub.cfg")),
        "/etc/fstab": f"{device} / ext4 defaults 0 1\n",
        "/etc/systemd/network/10-old.network": network,
        "/etc/cloud/cloud-init.disabled": "",
    }.items():
        Path("content").write_text(text)
        debugfs(f"rm {path}")
        debugfs(f"write content {path}")
        assert debugfs(f"cat {path}") == text


def test_guests_answer_at_their_old_addresses(site: OldSite) -> None:
    pvc("image build debian-13")
    installed_debian("shop", "drive-scsi0-0-0-0", "[Match]\nName=ens2\n[Network]\nDHCP=ipv4\n")
    site.rbd("import --no-progress shop vms/Shop_1_sda")
    site.rbd("create --size 4M vms/Shop_1_sdb")
    Path("shop.json").write_text(BACKUP.read_text().replace(">128<", ">512<"))
    pvc("cluster import shop.json --vm Shop_1")
    pvc("vm start shop-1")

    Path("pve").mkdir()
    installed_debian("pve/vm-7-disk-0.raw", "drive-scsi0", "[Match]\nName=ens18\n[Network]\nAddress=10.61.0.7/24\n")
    Path("pve/7.conf").write_text(PROXMOX)
    pvc("vm import pve --network vmbr0=shop-lan --pool shared")
    pvc("vm start pve")
    deadline = time.monotonic() + 1200
    for vm, address in {"shop-1": "10.61.0.142", "pve": "10.61.0.7"}.items():
        ping = f"{site.hosts.command} exec hv1 -- ping -c 1 -W 5 {address}"
        while subprocess.run(ping.split(), stdout=subprocess.DEVNULL, timeout=60).returncode:
            assert time.monotonic() < deadline, run(f"pvc vm log {vm}")
            time.sleep(2)
        pvc(f"vm stop {vm}")
    clear(site)
