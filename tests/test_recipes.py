"""The shell functions of docs/api-recipes.md, without a gateway."""

import json
import subprocess

import pytest

from rig.paths import CHECKOUT

pytestmark = pytest.mark.needs("jq")

BLOCKS = [rest.split("```")[0] for rest in (CHECKOUT / "docs/api-recipes.md").read_text().split("```sh\n")[1:]]
FUNCTIONS = BLOCKS[0]
EXPORT = next(block for block in BLOCKS if ":export" in block)


@pytest.mark.parametrize(("state", "has_succeeded"), [("TASK_STATE_SUCCEEDED", True), ("TASK_STATE_FAILED", False), (None, False)])
def test_finish_succeeds_only_if_its_task_has(tmp_path, state, has_succeeded):
    """Without a state, curl gets no answer."""
    answer = f"echo '{json.dumps({'state': state})}'" if state else "return 7"
    script = f"{FUNCTIONS}\napi() {{ {answer}; }}\nfinish"
    done = subprocess.run(["bash", "-c", script], cwd=tmp_path, input='{"meta": {"name": "t1"}}', capture_output=True, text=True)
    assert (done.returncode == 0) == has_succeeded


@pytest.mark.parametrize("failing", ["nothing", "*:export", "*/files/a.raw", "*/files/b.raw", "*:finish-export", "tasks/t1"])
def test_a_vm_is_removed_only_after_its_whole_export(tmp_path, failing):
    """The shell has no `set -e`, like that of a reader."""
    task = {"meta": {"name": "t1"}, "state": "TASK_STATE_SUCCEEDED", "files": [{"name": "a.raw"}, {"name": "b.raw"}], "content": "vcpus: 1"}
    api = f"""api() {{ echo "$1" >>requests; case $1 in {failing}) echo '{{}}'; return 22;; esac; echo '{json.dumps(task)}'; }}"""
    done = subprocess.run(["bash", "-c", f"{FUNCTIONS}\n{api}\n{EXPORT}"], cwd=tmp_path, capture_output=True)
    is_removed = "deleteVolumes" in (tmp_path / "requests").read_text()
    assert is_removed == (done.returncode == 0) == (failing == "nothing")
