"""What the Ansible collection sends for the disks and NICs of an existing VM."""

from types import SimpleNamespace

import pytest

api = pytest.importorskip("ansible_collections.pvc.cluster.plugins.module_utils.api")

SCHEMAS = {
    "pvc.v1.Vm": {"properties": {}},
    "pvc.v1.VmSpec": {"properties": {"disks": {"items": {"properties": {"volume": {"type": "string"}, "bus": {"enum": []}}}}}},
}


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ({"volume": "100"}, {"volume": "100", "bus": "DISK_BUS_SATA"}),
        ({"volume": 100}, {"volume": "100", "bus": "DISK_BUS_SATA"}),
        ({"volume": "100", "bus": "DISK_BUS_SCSI"}, {"volume": "100", "bus": "DISK_BUS_SCSI"}),
        ({"volume": "100", "bus": None}, {"volume": "100"}),
        ({"volume": "new"}, {"volume": "new"}),
        ("no disk", "no disk"),
    ],
)
def test_a_disk_keeps_the_bus_that_the_task_leaves_out(given, sent):
    requests = []

    def call(method, path, request=None):
        requests.append(request)
        return {"components": {"schemas": SCHEMAS}} if (method, path) == ("GET", "openapi.json") else {}

    vm = {"meta": {"name": "db"}, "spec": {"disks": [{"volume": "100", "bus": "DISK_BUS_SATA"}]}}
    api.Api(SimpleNamespace(call=call)).update_vm(vm, {"disks": [given]}, validate_only=False)
    assert requests[-1]["changedSpec"] == {"disks": [sent]}


def test_a_nic_keeps_the_model_that_the_task_leaves_out():
    requests = []

    def call(method, path, request=None):
        requests.append(request)
        paired = {"spec": {"nics": [{"mac": "new"}, {"mac": "b"}, {"mac": "a"}]}}
        return {"components": {"schemas": SCHEMAS}} if (method, path) == ("GET", "openapi.json") else paired

    vm = {"meta": {"name": "db"}, "spec": {"nics": [{"mac": "a", "model": "e1000"}, {"mac": "b", "model": "vmxnet3"}]}}
    nics = [{"network": "new"}, {"network": "dmz"}, {"network": "lan", "model": "virtio"}]
    api.Api(SimpleNamespace(call=call)).update_vm(vm, {"nics": nics}, validate_only=False)
    assert [nic.get("model") for nic in requests[-1]["changedSpec"]["nics"]] == [None, "vmxnet3", "virtio"]
