"""Tests who gets in and what is recorded: strict roles, single sign-on, the gateway's certificate, and the audit log.

Needs root, and the packages of the web interface, which have the OpenID provider.
"""

import html
import http.client
import json
import re
import signal
import ssl
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode, urljoin, urlsplit

import pytest

from rig.cluster import Cluster, volume
from rig.process import pvc, refused, run, wait_for
from rig.servers import DIRECT, free_port, gateway, make_certificate, provider, server

pytestmark = pytest.mark.root

ADMINS, OPERATORS = "cn=admins,ou=Grüppen", "cn=ops,ou=Grüppen"
CHANGES = 20_000


class Api:
    def __init__(self, hosts: Cluster) -> None:
        self.hosts, (self.url, self.admin) = hosts, gateway(hosts)
        self.login = f"--connection {hosts.folder.name}-login"

    def call(self, method: str, path: str, token: str = "", body: Any = None, **headers: str) -> tuple[int, str]:
        connection = http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=60)
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"Authorization": f"Bearer {token}"} if token else {}
        connection.request(method, f"/api/v1/{path}", None if body is None else json.dumps(body), headers)
        with connection.getresponse() as answer:
            return answer.status, answer.read().decode()


@pytest.fixture
def api(start_cluster) -> Api:
    return Api(start_cluster())


def audit(options: str) -> list[Any]:
    return list(pvc(f"cluster audit {options}").get("entries", []))


def assert_no_secret_is_audited() -> None:
    pvc("cluster audit --export audit.jsonl")
    assert "planted" not in Path("audit.jsonl").read_text()


def test_strict_roles(api: Api) -> None:
    Path("user-data").write_text("#cloud-config\npassword: planted\n")
    for name, option in (("plain", "--start"), ("safe", "--admin-only")):
        pvc(f"vm create {name} --vcpus 1 --memory 32M --disk {name}:8M --user-data user-data {option}")
    pvc("profile add base --user-data user-data")
    viewer, operator = (pvc(f"token create {role} --role {role}")["secret"] for role in ("viewer", "operator"))

    def sees(token: str) -> list[bool]:
        answers = [api.call("GET", path, token) for path in ("vms/plain", "vms/safe", "vms", "profiles", "vms/plain/xml", "vms/safe/xml")]
        assert {status for status, _ in answers} == {200}, answers
        return ["planted" in text for _, text in answers]

    def attaches(name: str) -> int:
        return api.call("POST", "vms", operator, {"name": name, "spec": {"vcpus": 1, "memoryMib": 32, "nics": [{"network": "storage"}]}})[0]

    assert all(sees(viewer)) and attaches("early") == 200 and "--strict-roles" in run("pvc status")
    assert api.call("GET", "vms/plain/log", viewer)[0] == 200
    pvc("cluster set --strict-roles on")
    assert not any(sees(viewer)) and sees(operator) == [True, False, True, True, True, False] and all(sees(api.admin))
    assert attaches("late") == 403 and "--strict-roles" not in run("pvc status")
    assert (api.call("GET", "vms/plain/log", viewer)[0], api.call("GET", "vms/plain/log", operator)[0]) == (403, 200)
    assert not any(event["subject"].startswith("token/") for event in json.loads(api.call("GET", "events", viewer)[1])["events"])
    pvc("token create newest --role viewer")
    assert len(json.loads(api.call("GET", "events?limit=1", viewer)[1])["events"]) == 1
    assert_no_secret_is_audited()


def test_a_revoked_token_names_what_it_has_issued(start_cluster) -> None:
    api = Api(start_cluster("--hosts 1"))

    def issue(maker: str, name: str) -> str:
        status, text = api.call("POST", "tokens", maker, {"name": name, "role": "ROLE_ADMIN"})
        assert status == 200, text
        return json.loads(text)["secret"]

    ci = issue(api.admin, "ci")
    issue(api.admin, "unrelated")
    issue(ci, "direct")
    issue(issue(ci, "ended"), "indirect")
    assert "API token indirect," in pvc("token revoke ended", text=True)
    assert re.findall(r"API token (\w+),", pvc("token revoke ci", text=True)) == ["direct", "indirect"]
    assert pvc("token revoke direct", text=True).strip() == "token/direct revoked"


def test_accesses_and_refusals(api: Api) -> None:
    Path("password").write_text("planted-password")
    pvc("user add alice --role viewer --password-file password")
    pvc("user modify alice --role operator")
    assert "instead of viewer" in str(audit("--about alice --kind change")[0]["changes"])
    pvc("certificate create bob --out bob")
    assert [entry["actor"] for entry in audit("--about admin/bob")] == ["admin/root"]
    pvc("network add 7 -d lan -n lan.test -i 10.7.0.0/24")
    assert audit("--about network/lan --kind change")
    for name in ("alice", "planted-as-a-name"):
        wrong = {"name": name, "password": "planted-wrong"}
        assert api.call("POST", "session", body=wrong, X_Forwarded_For="10.0.0.1, 192.0.2.7")[0] == 401
    assert [entry["actor"] for entry in audit("--kind refusal --search 192.0.2.7")] == ["anonymous", "user/alice"]
    pvc("login alice --password-file password")
    volume("add disk 4M")
    pvc(f"{api.login} storage volume export disk disk.raw")
    refused(f"{api.login} user remove alice", "role-needed")
    (download,) = audit("--who alice --about volume/disk --since 10m")
    assert (download["kind"], download["address"]) == ("AUDIT_KIND_ACCESS", api.hosts.outside_address()), download
    assert audit("--who alice --kind refusal")[0]["summary"] == "DeleteUser user/alice"
    refused(f"{api.login} user list", "ask an admin: pvc user modify")
    refused(f"{api.login} network acl remove lan missing", "must-exist")
    for network in ("lan", "7"):
        assert [entry["summary"] for entry in audit(f"--about network/{network} --kind refusal")] == ["RemoveAclRule network/7"]
    watch = f"curl -s --noproxy * -m 4 --oauth2-bearer {api.admin} -H Accept:text/event-stream {api.url}/api/v1/watch?kinds=vm"
    assert subprocess.run(watch.split(), capture_output=True, check=False).stdout and not audit("--who service/api")
    for _ in range(300):
        api.call("GET", "vms", "pvct1.aaaaaaaa." + "A" * len(api.admin.split(".")[2]))
    assert 10 < len(audit("--kind refusal -l 1000")) < 100

    link = run("pvc ui --print").split("#token=")[1].strip()
    calls = [("GET", "users"), ("DELETE", "session"), ("GET", "users")]
    assert [api.call(method, path, link)[0] for method, path in calls] == [200, 200, 401]
    assert api.call("POST", "vms", api.admin, Content_Length=str(1 << 30), Expect="100-continue")[0] == 413
    assert_no_secret_is_audited()


def browse(url: str, name: str, until_url: str) -> str:
    """Submits the provider's forms. Returns the last address."""
    tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile="server.pem"))
    browser, form = urllib.request.build_opener(DIRECT, tls, urllib.request.HTTPCookieProcessor()), None
    for _ in range(8):
        with browser.open(url, form, timeout=30) as answer:
            url, page = answer.url, answer.read().decode()
        action = re.search(r'<form[^>]* action="([^"]*)"', page)
        if url.startswith(until_url) or not action:
            return url
        fields = dict(re.findall(r'<input type="hidden" name="([^"]*)" value="([^"]*)"', page))
        url, form = urljoin(url, html.unescape(action[1])), urlencode(fields | {"login": name, "password": "any"}).encode()
    raise AssertionError(page)


@pytest.mark.long
@pytest.mark.needs("node")
def test_a_slow_provider_redeems_a_code_once(api: Api) -> None:
    address, back = api.hosts.outside_address(), f"{api.url}/healthz"
    port = free_port(address)
    make_certificate(address)
    Path("secret").write_text('a secret: 100% "odd" + planted')
    with provider(address, port, back, "slow"):
        client = "--client-id pvc --client-secret-file secret"
        pvc(f"cluster oidc set --issuer https://{address}:{port} --ca server.pem {client} --role {ADMINS}=admin")
        flow = json.loads(api.call("POST", "session/oidc", body={"redirectUri": back, "chooseAccount": True})[1])
        assert "prompt=login" in flow["url"]
        answer = dict(parse_qsl(urlsplit(browse(flow["url"], "ada-admins", back)).query))
        proof = {"flow": flow["flow"], "code": answer["code"], "state": answer["state"]}
        assert [api.call("POST", "session", body=proof)[0] for _ in range(2)] == [200, 401]
    assert len(audit("--kind refusal --search invalid_grant")) == 1


@pytest.mark.needs("node")
def test_single_sign_on(api: Api) -> None:
    address, back = api.hosts.outside_address(), f"{api.url}/healthz"
    port = free_port(address)
    make_certificate(address)
    Path("secret").write_text('a secret: 100% "odd" + planted\r\n')
    settings = f"cluster oidc set --issuer https://{address}:{port}/ --client-id pvc --role {ADMINS}=admin --role {OPERATORS}=operator"

    def proof(name: str) -> dict[str, str]:
        flow = json.loads(api.call("POST", "session/oidc", body={"redirectUri": back})[1])
        answer = dict(parse_qsl(urlsplit(browse(flow["url"], name, back)).query))
        return {"flow": flow["flow"], "code": answer["code"], "state": answer["state"]}

    for mode in ("", "userinfo"):
        with provider(address, port, back, mode):
            if not mode:
                refused(settings, "certificate")
                pvc(f"{settings} --ca server.pem --client-secret-file secret")
            good, other = proof("ada-admins"), proof("eve-ops")
            assert api.call("POST", "session", body=good | {"state": other["state"]})[0] == 401
            assert api.call("POST", "session", body=other | {"code": proof("ada-admins")["code"]})[0] == 401
            status, who = api.call("POST", "session", body=good)
            assert status == 200 and "oidc/ada-admins@example.org" in who and "ROLE_ADMIN" in who, who
            assert api.call("POST", "session", body=good)[0] == 401
            status, text = api.call("POST", "session", body=proof("mallory-guests"))
            assert status == 403 and "cn=guests" in text, text

    with provider(address, port, back):
        with subprocess.Popen(["pvc", "login", "--oidc"], stderr=subprocess.PIPE, text=True) as login:
            try:
                assert login.stderr
                line = next(line for line in login.stderr if not line.startswith("waiting for the cluster"))
                browse(line.split()[1], "bob-ops", back)
                assert login.wait(60) == 0, login.stderr.read()
            finally:
                login.kill()
        pvc(f"{api.login} storage volume add bobs 4M")
        refused(f"{api.login} user list", "role-needed")
        assert audit("--about volume/bobs --who oidc/bob-ops@example.org") and "planted" not in run("pvc -o json cluster oidc info")
        pvc(f"{settings.replace('=operator', '=viewer')} --ca server.pem")
        refused(f"{api.login} storage volume remove bobs", "token-valid")
    refused("login --oidc", "local users can still sign in")
    pvc("cluster oidc remove")


def test_the_gateway_reloads_its_certificate(start_cluster) -> None:
    api = Api(start_cluster("--hosts 1"))
    port, coordinator = free_port("127.0.0.1"), pvc("status")["members"][0]["address"]
    make_certificate("127.0.0.1")
    options = f"--coordinators {coordinator} --credentials {api.hosts.folder}/api --tls-cert server.pem --tls-key server.key"
    with server(f"pvc-api {options} --listen 127.0.0.1:{port}", "127.0.0.1", port) as process:
        old = ssl.get_server_certificate(("127.0.0.1", port))
        Path("server.key").write_text("half written")
        process.send_signal(signal.SIGHUP)
        wait_for("a complaint", lambda: "could not reload --tls-cert" in Path("servers.log").read_text(), every=0.1)
        assert ssl.get_server_certificate(("127.0.0.1", port)) == old
        make_certificate("127.0.0.1")
        process.send_signal(signal.SIGHUP)
        wait_for("the new one", lambda: ssl.get_server_certificate(("127.0.0.1", port)) == Path("server.pem").read_text(), every=0.1)


@pytest.mark.long
def test_changes_outlive_a_power_cut(api: Api) -> None:
    """hv3 misses most of them, and gets a snapshot."""
    pvc("cluster set --name the-first")
    api.hosts.local("kill hv3 --what host")

    def change(number: int) -> int:
        return api.call("PATCH", "cluster", api.admin, {"name": f"number-{number}"})[0]

    wait_for("a leader", lambda: change(-1) == 200)
    with ThreadPoolExecutor(32) as threads:
        assert set(threads.map(change, range(CHANGES))) == {200}
    for host in ("hv1", "hv2"):
        api.hosts.local(f"kill {host} --what host")
    time.sleep(20)
    api.hosts.local("up")
    begun = time.monotonic()
    assert "the-first" in str(audit("--search the-first"))
    print(f"a search took {time.monotonic() - begun:.1f} s")
    assert pvc("cluster audit --kind change --export audit.jsonl")["gaps"] == []
    entries = [json.loads(line) for line in Path("audit.jsonl").read_text().splitlines()]
    names = [name for entry in entries for name in re.findall(r'to "?number-(\d+)', str(entry.get("changes")))]
    assert sorted(map(int, names)) == list(range(CHANGES)), len(names)
    wait_for("the outage", lambda: "no quorum" in run("pvc cluster incidents"))
