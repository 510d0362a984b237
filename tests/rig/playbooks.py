"""Runs Ansible's programs with the collection of this checkout. Their files are in the working directory."""

import json
import os
import re
import subprocess
from pathlib import Path
from typing import Any

from .cluster import Cluster
from .paths import CHECKOUT
from .process import TIMEOUT, RigError, pvc
from .servers import free_port, gateway

COLLECTION = CHECKOUT / "python/ansible_collections/pvc/cluster"
# Ansible's environment variables from docs/ansible.md, so that the tests run with the same settings as users.
SETTINGS = dict(re.findall(r"export (ANSIBLE_\w+)=(\S+)", (CHECKOUT / "docs/ansible.md").read_text()))


class Ansible:
    """`variables` are added to the environment of each program. `output` is all that the last one has printed."""

    def __init__(self, **variables: str) -> None:
        self.variables, self.output = variables, ""

    def run(self, *words: str, fails: bool = False) -> str:
        """Returns stdout. No program may ever print the token."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ANSIBLE_")} | {
            "ANSIBLE_COLLECTIONS_PATH": str(COLLECTION.parents[2]),
            "ANSIBLE_HOME": os.path.abspath("ansible-home"),
            "ANSIBLE_REMOTE_TMP": os.path.abspath("ansible-home/remote"),
            **SETTINGS,
            "ANSIBLE_PIPELINING": "true",
            "LC_ALL": "C.UTF-8",
            "no_proxy": "*",
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        done = subprocess.run(words, env=environment | self.variables, input="", capture_output=True, text=True, timeout=TIMEOUT)
        # Ansible wraps its warnings and errors.
        self.output = " ".join(f"{done.stdout} {done.stderr}".split())
        if bool(done.returncode) != fails:
            raise RigError(f"{' '.join(words)}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
        assert "pvct1." not in self.output
        return done.stdout

    def vm(self, *tasks: dict[str, Any]) -> list[Any]:
        """Runs the module once for each set of options, in one playbook. Returns the results, also of failures.

        The key `check` is no option: it turns check mode on.
        """
        steps: list[dict[str, Any]] = []
        for number, task in enumerate(tasks):
            options = {name: value for name, value in task.items() if name != "check"}
            steps.append({"pvc.cluster.vm": options, "check_mode": "check" in task, "register": f"r{number}", "ignore_errors": True})
        results = ", ".join(step["register"] for step in steps)
        steps.append({"copy": {"dest": os.path.abspath("results.json"), "content": f"{{{{ [{results}] | to_json }}}}"}, "diff": False})
        Path("play.yml").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": steps}]))
        self.run("ansible-playbook", "-vvv", "--diff", "-i", ",", "play.yml")
        return list(json.loads(Path("results.json").read_text()))

    def inventory(self, *options: str, fails: bool = False, **settings: Any) -> Any:
        Path("pvc.yml").write_text(json.dumps({"plugin": "pvc.cluster.vms", **settings}))
        listed = self.run("ansible-inventory", "-i", "pvc.yml", "--list", *options, fails=fails)
        # ansible-core 2.14 marks the texts that it will not evaluate.
        return None if fails else json.loads(listed, object_hook=lambda found: found.get("__ansible_unsafe", found))


class TlsGateway:
    """A gateway with a certificate of the cluster's CA, and an operator's token for it."""

    def __init__(self, hosts: Cluster) -> None:
        # This issues the certificate.
        gateway(hosts)
        self.port, credentials = free_port("127.0.0.1"), hosts.folder / "api"
        coordinators = ",".join(member["address"] for member in pvc("status")["members"])
        self.command = f"pvc-api --coordinators {coordinators} --credentials {credentials} --listen 127.0.0.1:{self.port}"
        self.variables = {
            "PVC_URL": f"https://localhost:{self.port}",
            "PVC_CA": str(credentials / "ca.pem"),
            "PVC_TOKEN": pvc("token create ansible --role operator")["secret"],
        }
