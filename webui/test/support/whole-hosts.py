"""Starts three whole Debian hosts with an apt repository of newer packages, and a gateway in the first one's network.

    whole-hosts.py PVC_API WEBUI

Prints one line of JSON when they are ready. Each line of input adds a pvcd that does not run to the repository. The end of the input
removes the hosts.
"""

import json
import pathlib
import signal
import subprocess
import sys

TESTS = pathlib.Path(__file__).resolve().parents[3] / "tests"
sys.path[:0] = [str(TESTS), str(TESTS / "hosts")]

import test_upgrade as upgrades
from rig.paths import TEST_PACKAGES
from rig.process import pvc
from rig.upgrades import PORT

# The hosts are removed when pytest ends the test.
signal.signal(signal.SIGTERM, signal.default_int_handler)
LISTEN = "127.0.0.1:7380"

with upgrades.Lab(TEST_PACKAGES) as lab:
    hosts = [lab.host(name, "bookworm") for name in ("hv1", "hv2", "hv3")]
    lab.power_on(*hosts)
    upgrades.a_cluster_is_made(hosts)
    first = hosts[0]
    first.run("pvc-bootstrap", "service-certificate", "api", "--out", f"{upgrades.SHARED}/api")
    token = pvc("token create web --role admin", on=first)["secret"]
    coordinators = ",".join(f"{host.address}:{PORT}" for host in hosts)
    options = ["--insecure-http", "--listen", LISTEN, "--coordinators", coordinators, "--credentials", lab.shared / "api"]
    inside = ["nsenter", "--net", "--target", str(first.leader())]
    gateway = subprocess.Popen([*inside, sys.argv[1], "--webui", sys.argv[2], *options], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        ready = {"link": f"http://{LISTEN}/#token={token}", "pid": gateway.pid, "folder": str(lab.folder), "enter": first.entering()}
        print(json.dumps(ready, default=str), flush=True)
        for _ in sys.stdin:
            upgrades.repository(lab, broken=True)
            print("{}", flush=True)
    finally:
        gateway.kill()
