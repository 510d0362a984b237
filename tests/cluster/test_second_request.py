"""Objects as a provider or a playbook uses them, over HTTP. The fields come from the OpenAPI document, so none is left out."""

import copy
import json
import urllib.error
import urllib.request
from collections import namedtuple
from pathlib import Path

import pytest

from rig.backups import KEY, VAULT, add_repository
from rig.process import pvc, wait_for
from rig.servers import DIRECT, gateway

pytestmark = pytest.mark.root

Kind = namedtuple("Kind", "route schema create spec refused")
# An object whose PATCH has the fields themselves, and no spec.
Flat = namedtuple("Flat", "path request refused")
# An object without a PATCH. It is listed at `list_path`.
Part = namedtuple("Part", "route key body list_path")
Answer = namedtuple("Answer", "status body headers")

SHARED = "/var/lib/pvc/volumes/shared"
HIDDEN = "# hidden by strict roles\n"
SUBNET = {"subnet": "10.8.0.0/24", "gateway": "10.8.0.1", "dhcp": {"first": "10.8.0.100", "last": "10.8.0.200"}}
SUBNET6 = {"subnet": "fd08::/64", "gateway": "fd08::1"}
VM = {"vcpus": 2, "memoryMib": "32", "disks": [{"volume": "root", "createBytes": "1048576"}], "nics": [{"network": "7"}]}
MANAGED = {"domain": "it.example", "ipv4": SUBNET, "ipv6": SUBNET6}
RULE = {"kind": "RULE_KIND_ON_NODES", "strength": "RULE_STRENGTH_MUST", "vms": ["a"], "nodes": ["hv1"]}
PLAN = {"repository": "vault", "at": "03:00", "keep": "10y", "paused": True}
# These fields are fixed, or need a further one, or a value that fits another one.
VM_REFUSES = """adminOnly boot.cmdline boot.initrd cloudInit.sshKeys disks.0.cache disks.0.createBytes disks.0.driveAddress
    disks.0.image disks.0.imageSnapshot
    disks.0.pciAddress disks.0.pool disks.0.volume hardwareVersion nics.0.bridge nics.0.pciAddress nics.0.rateIn.burstKib
    nics.0.rateIn.peakKbit nics.0.rateOut.burstKib nics.0.rateOut.peakKbit pciAddresses rawXml"""
NETWORK_REFUSES = """bridged.device managed.boot.file managed.boot.server managed.boot.uefiFile managed.ipv6.dhcp.first
    managed.ipv6.dhcp.last managed.ipv6.dhcp.leaseSeconds managed.ipv6.subnet managed.management"""
KINDS = [
    Kind("vms", "VmSpec", {"name": "it"}, VM, VM_REFUSES),
    Kind("networks", "NetworkSpec", {"vni": 8}, {"description": "it", "managed": MANAGED}, NETWORK_REFUSES),
    Kind("rules", "RuleSpec", {"name": "it"}, RULE, "kind nodes tag"),
    Kind("profiles", "ProfileSpec", {"name": "it"}, {"vm": VM}, ""),
    Kind("backup-plans", "BackupPlanSpec", {"name": "it"}, PLAN, "copyKeep"),
]
FLAT = [
    Flat("cluster", "UpdateClusterRequest", "floatingAddress migrationNetwork storageNetwork"),
    Flat("fabric", "UpdateFabricRequest", ""),
    Flat("nodes/hv1", "UpdateNodeRequest", ""),
    Flat("repositories/third", "UpdateRepositoryRequest", "caPem credentials.accessKey credentials.secretKey location"),
    Flat("storage/pools/it", "UpdateStoragePoolRequest", "copies deviceClass leastCopies quotaBytes"),
    Flat("users/it", "UpdateUserRequest", "password"),
    Flat("volumes/it", "UpdateVolumeRequest", ""),
]
# The tests of Ceph change it.
UNTRIED_PATCHES = ["storage/osds"]
NO_SETTINGS = ["name", "requestId", "expectedRevision"]
PASSWORD = "long enough to pass"
# A pool shows its kind as "directory".
NOT_SHOWN = [PASSWORD, "POOL_KIND_DIRECTORY"]
RESERVATION = {"hostname": "it", "mac": "52:54:00:00:00:07", "ipv4": "10.7.0.7"}
FORWARD = {"name": "it", "protocol": "FORWARD_PROTOCOL_TCP", "address": "192.0.2.7", "port": 80, "to": "10.7.0.9", "toPort": 8080}
ACL_RULE = {"name": "it", "direction": "ACL_DIRECTION_IN", "order": 5, "sources": ["10.9.0.0/24"], "action": "ACL_ACTION_DROP"}
PARTS = [
    Part("networks/7/reservations", "it", {"reservation": RESERVATION}, "networks/7"),
    Part("networks/7/acl", "it", {"rule": ACL_RULE}, "networks/7"),
    Part("networks/7/forwards", "it", {"forward": FORWARD}, "networks/7"),
    Part("networks/7/addresses", "192.0.2.8", {"outsideAddress": {"address": "192.0.2.8", "to": "10.7.0.8"}}, "networks/7"),
    Part("fabric/peers", "it", {"peer": {"name": "it", "address": "192.0.2.1", "asn": 64999, "bfd": True}}, "fabric"),
    Part("notifiers", "it", {"name": "it", "spec": {"kind": "NOTIFIER_KIND_JSON", "url": "http://127.0.0.1:9"}}, "notifiers"),
    Part("tokens", "it", {"name": "it", "role": "ROLE_VIEWER", "description": "for a test"}, "tokens"),
    Part("users", "it", {"name": "it", "role": "ROLE_VIEWER", "password": PASSWORD}, "users"),
    Part("volumes", "it", {"name": "it", "spec": {"sizeBytes": "1048576"}}, "volumes"),
    Part("storage/pools", "it", {"name": "it", "spec": {"kind": "POOL_KIND_DIRECTORY", "path": f"{SHARED}/second"}}, "storage/pools/it"),
]
# Clients of earlier releases leave these out, so a spec without them does not take them back.
KEPT_IF_LEFT_OUT = [("home",), ("nics", 0, "name"), ("copyTo",), ("smbios", "family")]
# Other values, by the end of a field's path. Further fields get one by their type.
VALUES = {
    "at": "04:00", "bootOrder": ["network"], "cache": "writeback", "copyKeep": "1y", "copyTo": "far", "cpuModel": "qemu64",
    "createBytes": "2097152", "days": ["mon"], "everySeconds": 7200, "generationId": "0b0e5c5e-1111-4222-8333-444455556666", "home": "hv1",
    "initrd": "/boot/initrd", "ipv4.dhcp.first": "10.8.0.50", "ipv4.dhcp.last": "10.8.0.150", "ipv4.gateway": "10.8.0.2",
    "ipv4.subnet": "10.8.0.0/23", "ipv6.gateway": "fd08::2", "keep": "5y", "kernel": "/boot/kernel", "leaseSeconds": 7200,
    "mac": "52:54:00:00:00:08", "machine": "q35", "maxBytesPerSecond": "10485760", "maxIops": 500, "maxMemoryMib": "2048", "maxVcpus": 4,
    "memoryMib": "64", "migrationMaxDowntimeMs": 500, "model": "e1000e", "mtu": 1400, "nameServers": ["10.8.0.4"], "network": "9",
    "addresses": ["10.7.0.9"], "nodeLimit": ["hv1"], "ntpServers": ["10.8.0.5"], "os": "windows", "rateBytes": "10485760",
    "repository": "third", "server": "10.8.0.6", "sockets": 2, "threads": 2, "queues": 2, "timeZone": "Europe/Berlin",
    "userData": "#cloud-config\n", "networkConfig": "version: 2\n", "vms": ["b"], "averageKbit": 1000, "firmware": "FIRMWARE_UEFI",
    "timeoutSeconds": 120, "replaceVoterAfterSeconds": 600, "webAddress": "https://pvc.example:7370", "hangTimeoutSeconds": 60,
    "zoneSecondaries.addresses": ["192.0.2.53"], "forwarders.addresses": ["192.0.2.54"], "role": "ROLE_OPERATOR",
    "pools/it.nodes": ["hv1"],
    "verifyAt": "05:00",
}  # fmt: skip


class Api:
    def __init__(self, hosts):
        self.address, self.token = gateway(hosts)
        document = self.ok("GET", "openapi.json")
        self.schemas, self.paths = document["components"]["schemas"], document["paths"]

    def call(self, method, path, body=None):
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self.address}/api/v1/{path}", data, headers, method=method)
        try:
            answer = urllib.request.build_opener(DIRECT).open(request, timeout=60)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        with answer:
            return Answer(answer.status, json.load(answer), answer.headers)

    def ok(self, method, path, body=None):
        answer = self.call(method, path, body)
        assert answer.status == 200, (method, path, body, answer.body)
        return answer.body

    def resolved(self, schema):
        schema = schema.get("allOf", [schema])[0]
        return self.schemas[schema["$ref"].rsplit("/", 1)[1]] if "$ref" in schema else schema

    def fields(self, schema, path=()):
        """Each field that has no fields of its own. Of a list of messages, those of its first item."""
        schema = self.resolved(schema)
        if "properties" in schema:
            for name, inner in schema["properties"].items():
                yield from self.fields(inner, (*path, name))
        elif "properties" in self.resolved(schema.get("items", {})):
            yield from self.fields(schema["items"], (*path, 0))
        else:
            yield path, schema


def read(spec, path):
    for step in path:
        spec = spec.get(step) if isinstance(spec, dict) else spec and spec[step]
    return spec


def with_value(spec, path, value):
    spec = inner = copy.deepcopy(spec)
    for step in path[:-1]:
        inner = inner[step] if step == 0 else inner.setdefault(step, {})
    inner[path[-1]] = value
    return spec


def other_value(name, schema, present):
    known = [end for end in VALUES if f".{name}".endswith(f".{end}")]
    if known:
        return VALUES[max(known, key=len)]
    if "enum" in schema:
        return next(value for value in reversed(schema["enum"]) if value != present)
    if "int64" in schema.get("format", ""):
        return "3"
    return {"boolean": not present, "integer": 3, "string": "other", "array": ["other"], "object": {"other": "text"}}[schema["type"]]


def try_field(api, path, before, field, schema):
    """Returns whether the change was taken."""
    value = other_value(".".join(map(str, field)), schema, read(before, field))
    assert value != read(before, field)
    wanted = with_value(before, field, value)
    answer = api.call("PATCH", path, {"spec": wanted})
    changed = api.ok("GET", path)
    if answer.status != 200:
        assert answer.status in (400, 409) and changed["spec"] == before, answer.body
        return False
    assert (read(changed["spec"], field) or None) == (value or None), "it was ignored"
    for spec in (wanted, changed["spec"]):
        assert api.ok("PATCH", path, {"spec": spec})["spec"] == changed["spec"], "the second request has changed it"
    back = changed["spec"] if field in KEPT_IF_LEFT_OUT else before
    assert api.ok("PATCH", path, {"spec": before})["spec"] == back, "it can't be changed back"
    return True


def try_fields(path, expected_refusals, fields, is_taken):
    """Returns what is wrong."""
    wrong, refused = [], set()
    for field, schema in fields:
        name = ".".join(map(str, field))
        try:
            if not is_taken(field, schema):
                refused.add(name)
        except AssertionError as error:
            wrong.append(f"{path} {name}: {error}")
    if refused != set(expected_refusals.split()):
        wrong.append(f"{path} refuses {' '.join(sorted(refused))}")
    return wrong


def try_kind(api, kind):
    """Returns what is wrong."""
    path = "/".join(map(str, [kind.route, *kind.create.values()]))
    created = api.ok("POST", kind.route, kind.create | {"spec": kind.spec})
    assert api.call("POST", kind.route, kind.create | {"spec": kind.spec}).status == 409
    wait_for("ready volumes", lambda: "CREATING" not in json.dumps(api.ok("GET", "volumes")))
    before = api.ok("GET", path)
    for spec in (kind.spec, before["spec"]):
        assert api.ok("PATCH", path, {"spec": spec})["meta"] == before["meta"], spec
    api.call("PATCH", path, {})
    assert api.ok("GET", path)["spec"] == before["spec"]

    fields = api.fields(api.schemas[f"pvc.v1.{kind.schema}"])
    wrong = try_fields(path, kind.refused, fields, lambda field, schema: try_field(api, path, api.ok("GET", path)["spec"], field, schema))

    api.ok("DELETE", path)
    wait_for("its removal", lambda: api.call("GET", path).status == 404)
    assert api.ok("POST", kind.route, kind.create | {"spec": kind.spec})["meta"]["uid"] != created["meta"]["uid"]
    return wrong


def leaves(value):
    """The texts, numbers and flags in it."""
    inner = value.values() if isinstance(value, dict) else value if isinstance(value, list) else None
    return [value] if inner is None else [leaf for one in inner for leaf in leaves(one)]


def try_part(api, part):
    path = f"{part.route}/{part.key}"
    api.ok("POST", part.route, part.body)
    mentions = leaves(api.ok("GET", part.list_path)).count(part.key)
    assert api.call("POST", part.route, part.body).status in (200, 409), path
    assert leaves(api.ok("GET", part.list_path)).count(part.key) == mentions > 0, path
    wait_for("ready volumes", lambda: "CREATING" not in json.dumps(api.ok("GET", "volumes")))
    api.ok("DELETE", path)
    wait_for(f"the removal of {path}", lambda: part.route != "volumes" or api.call("GET", path).status == 404, within=30)
    api.ok("POST", part.route, part.body)
    shown = leaves(api.ok("GET", part.list_path))
    assert [leaf for leaf in leaves(part.body) if leaf not in shown + NOT_SHOWN] == [], path


def settings(api, path):
    """By the names that a PATCH has for them."""
    if path == "cluster":
        return api.ok("GET", "cluster/status")["settings"]
    found = api.ok("GET", path)
    found = found.get("spec") or found.get("fabric") or found
    if path == "fabric":
        lists = {name: {"addresses": found[name]} for name in ("zoneSecondaries", "forwarders")}
        return found | lists | {"hostResolvers": not found["noHostResolvers"]}
    return {name: value for name, value in found.items() if name not in ("meta", "freeBytes", "usedBytes", "problem", "node")}


def try_setting(api, path, field, schema):
    """Returns whether the change was taken."""
    before = settings(api, path)
    value = other_value(".".join([path.removeprefix("storage/"), *field]), schema, read(before, field))
    answer = api.call("PATCH", path, with_value({}, field, value))
    changed = settings(api, path)
    if answer.status != 200:
        assert answer.status in (400, 409) and changed == before, answer.body
        return False
    assert read(changed, field) == value != read(before, field), f"it was ignored: {changed}"
    for request in (with_value({}, field, value), {}):
        api.call("PATCH", path, request)
        assert settings(api, path) == changed, "the second request has changed it"
    # A pool's empty list means all nodes, but a request's means no change.
    if field != ("nodes",):
        # An empty list of forwarders also turns the hosts' resolvers off, unless the request keeps them.
        resolvers = {"hostResolvers": before["hostResolvers"]} if path == "fabric" else {}
        api.ok("PATCH", path, with_value(resolvers, field, read(before, field)))
        assert settings(api, path) == before, "it can't be changed back"
    return True


def try_flat(api, flat):
    """Returns what is wrong."""
    fields = [(field, schema) for field, schema in api.fields(api.schemas[f"pvc.v1.{flat.request}"]) if field[0] not in NO_SETTINGS]
    return try_fields(flat.path, flat.refused, fields, lambda field, schema: try_setting(api, flat.path, field, schema))


def check_notifier(api):
    """Its PATCH always has a mask, because no answer has its secrets."""
    mail = {"kind": "NOTIFIER_KIND_MAIL", "url": "smtp://127.0.0.1:9", "to": ["a@example.org"]}
    shown = {
        "mail": api.ok("POST", "notifiers", {"name": "mail", "spec": mail})["spec"],
        "it": next(found["spec"] for found in api.ok("GET", "notifiers")["notifiers"] if found["meta"]["name"] == "it"),
    }
    changes = {
        "mail": {"to": ["b@example.org"], "from": "pvc@example.org", "noTls": True, "severity": "SEVERITY_CRITICAL"},
        "it": {"kind": "NOTIFIER_KIND_TEXT", "url": "http://127.0.0.1:7", "proxy": "http://127.0.0.1:9"},
    }
    for name, fields in changes.items():
        before = shown[name]
        for field, value in fields.items():
            for wanted in (value, value, before[field]):
                request = {"spec": {field: wanted}, "updateMask": f"spec.{field}"}
                assert api.ok("PATCH", f"notifiers/{name}", request)["spec"] == before | {field: wanted}
    assert api.call("PATCH", "notifiers/it", {"spec": {"user": "ops"}, "updateMask": "spec.user"}).status == 400
    login = {"spec": {"user": "ops"}, "password": PASSWORD, "updateMask": "spec.user,password"}
    assert api.ok("PATCH", "notifiers/it", login)["spec"] == shown["it"] | {"user": "ops"}
    for refused in ({}, {"spec": {"caPem": "no certificate"}, "updateMask": "spec.caPem"}):
        assert api.call("PATCH", "notifiers/it", refused).status == 400, refused


def check_all_patches_are_tried(api):
    routes = {path.removeprefix("/api/v1/").split("/{")[0] for path, methods in api.paths.items() if "patch" in methods}
    tried = [kind.route for kind in KINDS] + [flat.path.rsplit("/", 1)[0] for flat in FLAT]
    assert routes == {*tried, "notifiers", *UNTRIED_PATCHES}


def check_masks(api):
    changes = {
        "networks/8": {"mtu": 1300},
        "rules/it": {"strength": "RULE_STRENGTH_SHOULD"},
        "profiles/it": {"description": "new"},
        "backup-plans/it": {"at": "05:00"},
    }
    for path, change in changes.items():
        before = api.ok("GET", path)["spec"]
        assert api.ok("PATCH", path, {"spec": change, "updateMask": ",".join(change)})["spec"] == before | change


def check_references(api):
    missing = api.call("PATCH", "vms/a", {"addDisks": [{"volume": "new", "image": "missing"}]})
    assert missing.status == 409, missing
    full = api.call("POST", "vms", {"name": "huge", "spec": {"vcpus": 1, "memoryMib": "4194304"}})
    assert (full.status, full.headers["Retry-After"]) == (429, None), full

    pvc("affinity add apart apart --vm a --vm b")
    pvc("vm remove b")
    api.ok("PATCH", "rules/apart", {"spec": api.ok("GET", "rules/apart")["spec"]})


def check_reading_back(api):
    vm = api.ok("GET", "vms/a")
    assert api.ok("GET", f"vms/{vm['meta']['uid']}")["meta"] == vm["meta"]
    user = api.ok("POST", "users", {"name": "ops", "role": "ROLE_VIEWER", "password": PASSWORD})
    assert api.ok("PATCH", "users/ops", {"role": "ROLE_VIEWER"}) == api.ok("GET", "users/ops") == user
    assert api.ok("GET", "storage/pools/shared")["kind"] == "directory"
    assert api.call("GET", "storage/pools/missing").status == 404


def check_defaults(api):
    request = {"spec": {"tags": ["small"]}, "applyDefaults": True}
    created = api.ok("POST", "vms", request | {"name": "defaults"})
    assert api.ok("PATCH", "vms/defaults", request)["spec"] == created["spec"]
    hidden = api.call("PATCH", "vms/defaults", {"updateMask": "cloudInit", "changedSpec": {"cloudInit": {"userData": HIDDEN}}})
    assert hidden.status == 400, hidden


def check_taking_back(api):
    pvc("vm start a")
    for memory, is_pending in (("64", True), ("32", False)):
        assert api.ok("PATCH", "vms/a", {"memoryMib": memory})["status"]["restartPending"] == is_pending


@pytest.fixture
def api(start_cluster):
    hosts = start_cluster("--hosts 1")
    (hosts.folder / "shared/second").mkdir()
    for vni in (7, 9):
        pvc(f"network add {vni} --description net{vni} --domain net{vni}.example --ipnet 10.{vni}.0.0/24 --gateway 10.{vni}.0.1")
    for vm in ("a", "b"):
        pvc(f"vm define {vm} --vcpus 1 --memory 32M")
    add_repository(hosts)
    for name in ("far", "third"):
        pvc(f"backup repository add {name} --directory {Path(VAULT).parent}/{name} --key-file {KEY}")
    return Api(hosts)


def test_a_field_takes_effect_or_is_refused_and_a_second_request_changes_nothing(api):
    wrong = [line for kind in KINDS for line in try_kind(api, kind)]
    assert not wrong, "\n".join(wrong)
    check_masks(api)
    check_references(api)
    check_reading_back(api)
    check_defaults(api)
    check_taking_back(api)


def test_objects_without_a_spec_are_sent_twice_replaced_and_changed(api):
    for part in PARTS:
        try_part(api, part)
    wrong = [line for flat in FLAT for line in try_flat(api, flat)]
    assert not wrong, "\n".join(wrong)
    check_notifier(api)
    check_all_patches_are_tried(api)
