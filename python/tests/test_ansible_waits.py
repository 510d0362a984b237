"""What the Ansible collection concludes when a VM changes while it waits."""

from unittest import mock

import pytest

converge = pytest.importorskip("ansible_collections.pvc.cluster.plugins.module_utils.converge")


def vm_with(*volumes):
    spec = {"disks": [{"volume": volume} for volume in volumes]}
    return {"spec": spec, "status": {"restart_pending": False}, "deleting": False, "leaving_disks": []}


def test_a_task_fails_if_the_hot_plug_of_an_earlier_run_fails():
    """The cluster then takes the disk out of the spec."""
    vm = vm_with("root", "data")

    def get_volume_status(name):
        if name == "root":
            return {"phase": "VOLUME_PHASE_READY"}
        api.get_vm.return_value = vm_with("root")
        return {"phase": "VOLUME_PHASE_CREATING", "reason": ""}

    api = mock.Mock(get_volume_status=get_volume_status)
    api.find_vm.return_value = api.get_vm.return_value = api.update_vm.return_value = vm
    wanted = converge.Wanted("db", "present", vm["spec"], wait_for=None, timeout=60, allow_restart=False, force=False, delete_volumes=True)
    with pytest.raises(converge.FailedError, match="lost its disk data"):
        converge.Convergence(api, wanted, converge.Outcome(), check_mode=False).run()
