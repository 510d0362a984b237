"""The shell functions of docs/api-recipes.md, without a gateway."""

import json
import subprocess

import pytest

from rig.paths import CHECKOUT

pytestmark = pytest.mark.needs("jq")

FUNCTIONS = (CHECKOUT / "docs/api-recipes.md").read_text().split("```sh\n")[1].split("```")[0]


@pytest.mark.parametrize(("state", "has_succeeded"), [("TASK_STATE_SUCCEEDED", True), ("TASK_STATE_FAILED", False), (None, False)])
def test_finish_succeeds_only_if_its_task_has(tmp_path, state, has_succeeded):
    """Without a state, curl gets no answer."""
    answer = f"echo '{json.dumps({'state': state})}'" if state else "return 7"
    script = f"{FUNCTIONS}\napi() {{ {answer}; }}\nfinish"
    done = subprocess.run(["bash", "-c", script], cwd=tmp_path, input='{"meta": {"name": "t1"}}', capture_output=True, text=True)
    assert (done.returncode == 0) == has_succeeded
