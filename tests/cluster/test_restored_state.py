"""A state backup is restored around guests whose disks have changed since. Follows "Disks that have changed since" in docs/recover.md."""

import re
import shutil
from pathlib import Path

import pytest

from rig.cluster import volume
from rig.disks import MIB, make_disk
from rig.process import pvc, refused, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]


def lose_the_state(hosts):
    """The guests run on, in a new cluster that does not know them."""
    hosts.local("kill hv1 --hold")
    host = hosts.folder / "hosts/hv1"
    for path in [*host.glob("etc-pvc/*"), *host.glob("var-lib-pvc/store"), *host.glob("var-lib-pvc/incarnation")]:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    hosts.local("start hv1")
    hosts.local("up --hosts 1")


def fault_about_disks():
    faults = pvc("cluster fault list")["faults"]
    return next((fault["message"] for fault in faults if fault["meta"]["name"] == "vms-lack-disks"), None)


def start_vms_and_back_up(hosts):
    hosts.local("exec hv1 mkdir /var/lib/pvc/own")
    pvc("storage pool add own --local-directory /var/lib/pvc/own")
    for name in ("web-root", "data"):
        make_disk(name, 8 * MIB, 4, MIB)
        volume(f"import {name} {name} --pool shared")
    pvc("vm create web --vcpus 1 --memory 32M --disk web-root")
    pvc("vm create old --vcpus 1 --memory 32M --disk old-root:4M,pool=shared --disk data")
    pvc("vm create new --vcpus 1 --memory 32M --disk new-root:4M,pool=shared")
    pvc("vm start web")
    pvc("cluster backup cluster.pvc")


def a_disk_is_kept_for_the_guest_that_has_it():
    refused("vm start old", "volume-one-user")
    pvc("vm disk remove old data")
    refused("storage volume remove data", "volume-one-user")
    pvc("vm disk add new data")
    pvc("vm start old")


def a_moved_volume_comes_back(hosts, monkeypatch):
    assert "vm/web was found without its disk web-root" in wait_for("the fault", fault_about_disks, every=1)
    refused("vm restart web", "disks-confirmed")
    (file,) = re.findall(r"/var/lib/pvc/(own/\S+)", hosts.local("exec hv1 virsh domblklist web"))
    pvc("vm stop web")
    refused("vm start web", "disks-confirmed")
    volume(f"import web-new {Path(hosts.folder, 'hosts/hv1/var-lib-pvc', file)} --raw --pool own --node hv1")
    monkeypatch.setenv("VISUAL", "sed -i -e s/web-root/web-new/ -e s/shared/own/ -e /image:/d")
    pvc("vm edit web")
    pvc("vm start web")
    wait_for("the end of the fault", lambda: not fault_about_disks(), every=1)
    volume("remove web-root")


def test_vms_get_no_outdated_disk_and_none_of_another_guest(start_cluster, monkeypatch):
    hosts = start_cluster("--hosts 1")
    start_vms_and_back_up(hosts)
    volume("move web-root own")
    pvc("vm disk remove old data")
    pvc("vm disk add new data")
    pvc("vm start new")

    lose_the_state(hosts)
    pvc("cluster restore cluster.pvc")
    wait_for("the guests are found", lambda: pvc("vm info new")["status"]["phase"] == "VM_PHASE_RUNNING")
    a_disk_is_kept_for_the_guest_that_has_it()
    a_moved_volume_comes_back(hosts, monkeypatch)
    for vm in ("web", "new"):
        pvc(f"vm stop {vm}")
    hosts.holds("web-new", "web-root")
    hosts.holds("data", "data")


def test_a_move_does_not_take_over_the_mirror_of_a_forgotten_task(start_cluster):
    hosts = start_cluster("--hosts 1")
    hosts.local("exec hv1 mkdir /var/lib/pvc/own")
    pvc("storage pool add own --local-directory /var/lib/pvc/own")
    make_disk("root", 8 * MIB, 4, MIB)
    volume("import root root --pool shared")
    pvc("vm create web --vcpus 1 --memory 32M --disk root --start")
    hosts.local("exec hv1 virsh blockcopy web vda /var/lib/libvirt/qemu/forgotten --format raw --transient-job --wait")
    volume("move root own")
    pvc("vm stop web")
    volume("export root moved")
    assert Path("moved").read_bytes() == Path("root").read_bytes()


def test_a_migration_ends_the_mirror_of_a_forgotten_task(start_cluster):
    hosts = start_cluster("--hosts 2")
    make_disk("root", 8 * MIB, 4, MIB)
    volume("import root root --pool shared")
    pvc("vm create web --vcpus 1 --memory 32M --disk root")
    pvc("vm start web --node hv1")
    hosts.local("exec hv1 virsh blockcopy web vda /var/lib/libvirt/qemu/forgotten --format raw --transient-job --wait")
    hosts.local("exec hv1 virsh metadata web --live --uri urn:parallelvirtualcluster:mirror:1 --key pvcmirror --set <mirror/>")
    pvc("vm migrate web --node hv2 --method live")
    pvc("vm stop web")
    volume("export root migrated")
    assert Path("migrated").read_bytes() == Path("root").read_bytes()


def test_a_copy_ahead_is_ready_if_it_had_its_final_run_and_fails_if_not(start_cluster):
    hosts = start_cluster("--hosts 1")
    for name in ("done", "open"):
        make_disk(name, 8 * MIB, 2, MIB)
        Path(f"{name}.conf").write_text(f"name: {name}\nmemory: 32\nscsihw: virtio-scsi-single\nscsi0: lvm:{name}\n")
        pvc(f"vm import {name}.conf --ahead")
        wait_for("it waits for blocks", lambda name=name: volume(f"info {name}-root")["status"].get("reason"))
    pvc("cluster backup cluster.pvc")
    pvc("vm import done.conf")

    lose_the_state(hosts)
    pvc("cluster restore cluster.pvc")
    for name, phase in [("done", "VOLUME_PHASE_READY"), ("open", "VOLUME_PHASE_FAILED")]:
        wait_for(f"{name}: {phase}", lambda name=name, phase=phase: volume(f"info {name}-root")["status"]["phase"] == phase)
    hosts.holds("done-root", "done")
    pvc("vm start done")
    assert "before the final run" in volume("info open-root")["status"]["reason"]
    pvc("vm remove open")
    pvc("vm import open.conf")
    hosts.holds("open-root", "open")
