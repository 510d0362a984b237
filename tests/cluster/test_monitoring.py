"""Cuts the power of hosts in three ways. The mailbox, Prometheus and the list of incidents must each tell what has happened.

Needs root, and the set `outside` of install-deps.sh.
"""

import json
import subprocess
import tarfile
import time
from pathlib import Path
from typing import Any

import pytest

from rig.cluster import Cluster
from rig.paths import CHECKOUT
from rig.process import pvc, refused, run, wait_for
from rig.servers import Mailbox, Prometheus, Webhook, make_certificate

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("prometheus")]

NAME = "Zürich =?x?= <b>"


class Site:
    def __init__(self, hosts: Cluster) -> None:
        self.hosts, address = hosts, hosts.outside_address()
        make_certificate(address)
        self.mail, self.hook = Mailbox(address), Webhook(address)
        self.mail_options = f"--mail ops@example.org --smtp {address}:{self.mail.port}"
        self.prometheus = Prometheus(hosts, pvc("token create prometheus --role viewer")["secret"])


@pytest.fixture
def site(start_cluster):
    site = Site(start_cluster())
    site.hosts.set_bmcs()
    pvc("cluster set --name", NAME)
    for vm in ("db", "web"):
        pvc(f"vm create {vm} --vcpus 1 --memory 32M --disk {vm}:8M --start")
    with site.hook, site.mail.serving(), site.prometheus.serving():
        try:
            pvc(f"notify add ops {site.mail_options} --ca server.pem")
            pvc("notify test ops")
            site.mail.until("The notifier ops works")
            yield site
        finally:
            site.hook.shutdown()


def check(code: int) -> str:
    done = subprocess.run(["pvc", "cluster", "check"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.count("\n")) == (code, 1), done
    return done.stdout


def incidents() -> list[Any]:
    return list(pvc("cluster incidents").get("incidents", []))


def node_of(vm: str) -> str:
    status = pvc(f"vm info {vm}")["status"]
    return str(status["placement"]["node"]) if status["phase"] == "VM_PHASE_RUNNING" else ""


def put_vms_on(node: str) -> None:
    for vm in ("db", "web"):
        if wait_for("a running VM", lambda vm=vm: node_of(vm)) != node:  # type: ignore[misc]
            pvc(f"vm move {vm} --node {node}")


def settle(site: Site) -> None:
    wait_for("no incident", lambda: all(one["closed"] for one in incidents()) and "PVC OK" in run("pvc cluster check"))
    time.sleep(7)
    site.mail.unread()


def test_an_untrusted_mail_server_is_refused(site: Site) -> None:
    pvc(f"notify add untrusted {site.mail_options}")
    refused("notify test untrusted", "certificate")


def test_a_mail_notifier_gets_no_proxy(site: Site) -> None:
    refused(f"notify modify ops --proxy {site.hook.url}", "is not used for mail")
    done = subprocess.run(["pvc", "notify", "modify", "ops", "--mail", "new@example.org"], capture_output=True, text=True, check=True)
    assert "the sender is still ops@example.org" in done.stderr


def test_webhooks(site: Site) -> None:
    hook = site.hook
    Path("secret").write_text("planted-bearer\r\n")
    pvc(f"notify add json --webhook {hook.url}/planted-path --password-file secret")
    pvc(f"notify add text --webhook {hook.url}/text --format text")
    pvc(f"notify add urgent --webhook {hook.url}/urgent --severity critical")
    pvc(f"notify add alive --heartbeat {hook.url}/alive")
    refused(f"notify modify text --heartbeat {hook.url}/elsewhere", "it takes --webhook, not --heartbeat")
    pvc(f"notify modify text --webhook {hook.url}/text")
    assert "planted" not in run("pvc -o json notify list")
    hook.status = 302
    refused("notify test json", "redirects are not followed")
    hook.status = 500
    disarm("prüfen\r\nBcc: x@example.org")
    wait_for("a failing notifier", lambda: "notifier.json" in run("pvc cluster fault list"))
    assert "PVC WARNING" in check(1)
    hook.status = 200
    wait_for("its end", lambda: "notifier." not in run("pvc cluster fault list"))
    attempts = [(headers, json.loads(body)) for headers, body in hook.got("/planted-path") if "recovery-disarmed" in body]
    assert len(attempts) > 3 and len({headers["Idempotency-Key"] for headers, _ in attempts}) == 1, attempts
    assert attempts[0][0]["Authorization"] == "Bearer planted-bearer" and attempts[0][1]["cluster"] == NAME
    assert hook.got("/text")[0][0]["Title"].startswith("=?UTF-8?") and hook.got("/alive")
    assert not hook.got("/urgent") and not hook.got("/elsewhere") and not any(headers["Bcc"] for _, headers, _ in hook.requests)
    pvc("cluster arm")
    site.mail.until("recovery-disarmed has ended")
    for name in ("text", "urgent", "alive"):
        pvc(f"notify remove {name}")


def disarm(reason: str) -> None:
    """Raises a fault with this text, for a notifier to send. No host fails in these tests."""
    pvc("cluster disarm --reason", reason)


def test_a_refused_message_blocks_no_other(site: Site) -> None:
    hook = site.hook
    Path("template").write_text('{"say": "${state}: ${text}"}')
    pvc(f"notify add chat --webhook {hook.url}/chat --template template --header", "X-Key: planted")
    assert "planted" not in run("pvc -o json notify list")
    hook.refuses = lambda _, body: 400 if "warning: " in body else None
    disarm("soon")
    wait_for("a failing notifier", lambda: "notifier.chat" in run("pvc cluster fault list"))
    pvc("cluster arm")
    (headers, body), *_ = wait_for("the next message", lambda: hook.got("/chat"))
    assert headers["X-Key"] == "planted" and json.loads(body)["say"].startswith("resolved: ")


def test_another_coordinator_sends_what_the_leader_cannot(site: Site) -> None:
    hook = site.hook
    leader = pvc("status")["leader"]
    address = next(host["address"] for host in site.hosts.status()["hosts"] if host["host"] == leader)
    hook.refuses = lambda sender, _: 503 if sender == address else None
    pvc(f"notify add chat --webhook {hook.url}/chat")
    refused("notify test chat", "503")
    disarm('a "reason"')
    wait_for("the message", lambda: [body for _, body in hook.got("/chat") if "recovery-disarmed" in body])


def test_the_leader_dies(site: Site) -> None:
    """A notifier that never answers must delay neither the fence nor the mail."""
    leader = pvc("status")["leader"]
    put_vms_on(leader)
    settle(site)
    pvc(f"notify add silent --webhook {site.hook.url}/silent")
    cut = time.monotonic()
    site.hosts.local(f"kill {leader} --what host")
    (mail,) = site.mail.until(leader)
    print(f"the mail arrived after {time.monotonic() - cut:.0f} s")
    assert time.monotonic() - cut < 30 and mail.startswith(f"[{NAME}] {leader} "), mail
    pvc("notify remove silent")
    for vm in ("db", "web"):
        assert any(line.startswith(f"Restarted on {node_of(vm)} ") and vm in line for line in mail.splitlines()), mail
    site.prometheus.until(f'ALERTS{{alertname="PvcIncident", subject="node/{leader}", alertstate="firing"}}')
    site.hosts.local(f"start {leader}")
    site.mail.until(f"{leader} was down for")
    assert incidents()[-1]["fenceTime"] and incidents()[-1]["nodes"] == [leader]


def test_a_host_returns_before_its_fence(site: Site) -> None:
    put_vms_on("hv3")
    settle(site)
    # Otherwise the fence would come first.
    pvc("cluster disarm")
    site.hosts.local("kill hv3 --what host")
    site.prometheus.until('pvc_node_reachable{node="hv3"} == 0')
    assert "hv3 is unreachable" in check(2)
    site.hosts.local("start hv3")
    mail = site.mail.until("Restarted on hv3")[-1]
    pvc("cluster arm")
    assert "hv3 was down for" in mail and "lost power" in mail and "fenced" not in mail, mail
    incident = incidents()[-1]
    assert all(sentence in mail for sentence in incident["sentences"])
    site.prometheus.until(f'pvc_incident_duration_seconds{{incident="{incident["meta"]["name"]}"}} > 3')


def test_the_quorum_is_lost(site: Site) -> None:
    put_vms_on("hv2")
    settle(site)
    Path("password").write_text("planted-password")
    pvc("user add alice --role admin --password-file password")
    known, cut = len(incidents()), time.monotonic()
    for host in ("hv2", "hv3"):
        site.hosts.local(f"kill {host} --what host")
    site.mail.until("hv2 and hv3 do not answer")
    assert "hv2 and hv3 do not answer" in check(2)
    site.prometheus.until('ALERTS{alertname="PvcNoQuorum", alertstate="firing"}')
    login = pvc("login alice --password-file password")
    assert login["role"] == "ROLE_VIEWER", login
    reader = f"--connection {site.hosts.folder.name}-login"
    assert len(pvc(f"{reader} cluster incidents").get("incidents", [])) == known
    refused("--timeout 3s vm stop db", "hv2 and hv3 do not answer")
    assert "nodes/hv2/error.txt" in pvc("cluster report outage.tar.gz")["files"]
    seconds = time.monotonic() - cut
    for host in ("hv2", "hv3"):
        site.hosts.local(f"start {host}")
    site.mail.until("The cluster had no quorum for")
    refused(f"{reader} cluster incidents", "token-valid")
    settle(site)
    new = {one["nodes"][0] if one["kind"] == "INCIDENT_KIND_NODE" else "quorum": one for one in incidents()[known:]}
    print(run("pvc cluster incidents"))
    assert set(new) == {"quorum", "hv2", "hv3"} and len(incidents()) == known + 3
    assert [vm["fate"] for vm in new["hv2"]["vms"]] == ["VM_FATE_RESTARTED"] * 2
    for one in new.values():
        site.prometheus.until(f'{seconds - 5} < pvc_incident_duration_seconds{{incident="{one["meta"]["name"]}"}} < {seconds + 60}')


def test_a_coordinator_that_is_cut_off_alone_takes_its_alarm_back(site: Site) -> None:
    # Its alarm is due after 20 s and a search of 10 s, when the others would power it off.
    pvc("cluster disarm")
    for other in ("hv2", "hv3"):
        site.hosts.local(f"cut hv1 {other}")
    assert "If only hv1 is cut off" in site.mail.until("hv1 has no quorum")[-1]
    site.hosts.local("heal")
    site.mail.until("hv1 has a quorum again")


def test_the_dashboard_has_data(site: Site) -> None:
    """Some panels need an incident, and others a fault, which disarming raises."""
    put_vms_on("hv3")
    site.hosts.crash("hv3", site.hosts.daemons()["hv3"])
    settle(site)
    pvc("cluster disarm")
    for panel in json.loads((CHECKOUT / "debian/monitoring/dashboard.json").read_text())["panels"]:
        expression = panel["targets"][0]["expr"].replace("$job", "pvc")
        site.prometheus.until(expression)
    pvc("cluster arm")
    settle(site)
    site.prometheus.until('absent(ALERTS{alertstate="firing", alertname!="PvcIncident"})')


def test_the_support_bundle_has_no_secret(site: Site) -> None:
    Path("user-data").write_text("#cloud-config\npassword: planted-user-data\n")
    Path("password").write_text("planted-password")
    pvc("vm define secret --vcpus 1 --memory 32M --user-data user-data --meta pin=planted-note")
    pvc("user add bob --role viewer --password-file password")
    pvc(f"notify add json --webhook {site.hook.url}/planted-path --password-file password")
    pvc("login bob --password-file password")
    pvc("cluster report report.tar.gz")
    secrets = [b"planted", b"PRIVATE KEY", b"argon2", Path("token").read_bytes()[-20:]]
    secrets += [path.read_bytes().strip() for path in site.hosts.folder.glob("bmcs/*/password")]
    with tarfile.open("report.tar.gz") as archive:
        files = {member.name: file.read() for member in archive if (file := archive.extractfile(member))}
    assert b"listening" in files["pvc-report/nodes/hv2/pvcd.log"] and b"hv3" in files["pvc-report/nodes/hv3/pvcd.toml"]
    assert b'"secret"' in files["pvc-report/vms.jsonl"]
    assert not [(name, secret) for name, content in files.items() for secret in secrets if secret in content]
    pvc("vm remove secret")
