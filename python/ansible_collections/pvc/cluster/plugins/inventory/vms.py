"""The inventory plugin pvc.cluster.vms.

What must never happen here: a text from the cluster is evaluated as a template. Any operator can write a VM's notes, and a template
runs commands on the machine of the playbook.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any

from ansible.constants import LOCALHOST
from ansible.errors import AnsibleParserError
from ansible.plugins.inventory import BaseInventoryPlugin, Cacheable, Constructable
from ansible.utils.unsafe_proxy import wrap_var

from ..module_utils import view
from ..module_utils.api import Api, Vm
from ..module_utils.errors import PvcError
from ..module_utils.gateway import Gateway

DOCUMENTATION = r"""
name: vms
short_description: The VMs of a PVC cluster
description:
  - Lists the VMs through the cluster's HTTP gateway. The name of the inventory's file must end with C(pvc.yml) or C(pvc.yaml).
  - Each host has the variables C(pvc_state), C(pvc_node), C(pvc_tags), C(pvc_networks) and C(pvc_addresses). C(pvc_vm) is the API's whole
    C(Vm), with the field names of the .proto files.
  - C(ansible_host) is the first address that the cluster knows and that no other VM has. IPv4 comes first, then the order of the NICs.
    A VM without one is reached by its name.
  - Set C(ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED=true). Otherwise Ansible only warns if the gateway is away or the token has expired, and
    a playbook succeeds with no VMs.
author: PVC maintainers
extends_documentation_fragment: [constructed, inventory_cache]
options:
  plugin:
    description: The name of this plugin.
    type: str
    required: true
    choices: [pvc.cluster.vms]
  url:
    description: The gateway, such as C(https://pvc.example.org:7370). It may be a template.
    type: str
    required: true
    env: [{name: PVC_URL}]
  token:
    description: A token. The role viewer is enough. It may be a template, or encrypted by C(ansible-vault).
    type: str
    required: true
    env: [{name: PVC_TOKEN}]
  ca_path:
    description: The cluster's C(ca.pem). Without it, the system's CAs are trusted.
    type: path
    env: [{name: PVC_CA}]
  filters:
    description: Fields of the API's C(ListVmsRequest), such as C(tags), C(node), C(name_filter), C(phase) and C(negate).
    type: dict
    default: {}
  group_by:
    description:
      - The kinds of groups, out of C(tag), C(node), C(network) and C(state).
      - Their names are like C(tag_front_end), C(node_hv1), C(network_1001) and C(state_running).
    type: list
    elements: str
    default: [tag, node, network, state]
"""

EXAMPLES = r"""
# pvc.yml
plugin: pvc.cluster.vms
url: https://pvc.example.org:7370
ca_path: ca.pem
filters:
  tags: [production]
groups:
  large: pvc_vm.spec.memory_mib >= 16384
keyed_groups:
  - {key: pvc_vm.spec.meta.team, prefix: team}
compose:
  ansible_user: pvc_vm.spec.cloud_init.user | default('debian', true)
  ansible_host: pvc_addresses | selectattr('network', '==', '1002') | map(attribute='address') | first
"""

GROUPS = {"tag": "pvc_tags", "node": "pvc_node", "network": "pvc_networks", "state": "pvc_state"}


def host_variables(vm: Vm) -> dict[str, Any]:
    return {
        "pvc_state": view.state(vm),
        "pvc_node": vm["status"].get("placement", {}).get("node", ""),
        "pvc_tags": vm["spec"]["tags"],
        "pvc_networks": list(dict.fromkeys(nic["network"] for nic in vm["spec"]["nics"] if nic["network"])),
        "pvc_addresses": view.addresses(vm),
        "pvc_vm": vm,
    }


class InventoryModule(BaseInventoryPlugin, Constructable, Cacheable):
    NAME = "pvc.cluster.vms"

    def verify_file(self, path: str) -> bool:
        return bool(super().verify_file(path)) and path.endswith(("pvc.yml", "pvc.yaml"))

    def parse(self, inventory: Any, loader: Any, path: str, cache: bool = True) -> None:
        super().parse(inventory, loader, path, cache)
        # Ansible ignores unknown options, and a mistyped `filters` would give a playbook all VMs.
        if unknown := [str(key) for key in self._read_config_data(path) if not self.has_option(key)]:
            raise AnsibleParserError(f"{self.NAME} has no option {', '.join(unknown)}")
        if unknown := [str(kind) for kind in self.get_option("group_by") if kind not in GROUPS]:
            raise AnsibleParserError(f"group_by takes {', '.join(GROUPS)}, not {', '.join(unknown)}")
        try:
            vms = self._vms(path, may_be_cached=cache)
        except PvcError as error:
            raise AnsibleParserError(str(error)) from None
        for vm in vms:
            if vm["meta"]["name"] in LOCALHOST:
                # It would get the tasks that are meant for this machine, with their tokens.
                self.display.warning(f"vm/{vm['meta']['name']} is left out: Ansible uses this name for the machine that it runs on")
            elif vm["meta"]["name"] in self.inventory.groups:
                # Ansible would give its address and its groups to all hosts of that group.
                self.display.warning(f"vm/{vm['meta']['name']} is left out: a group has the same name; rename one of them")
            else:
                self._add(vm)

    def _setting(self, name: str) -> str:
        return str(self.templar.template(self.get_option(name)))

    def _vms(self, path: str, *, may_be_cached: bool) -> list[Vm]:
        url, filters = self._setting("url"), self.get_option("filters")
        # One file may serve several clusters, through the environment.
        source = hashlib.sha256(json.dumps([url, filters], default=str).encode()).hexdigest()[:12]
        key, has_cache = f"{self.get_cache_key(path)}_{source}", self.get_option("cache")
        if has_cache and may_be_cached and (cached := self._cache.get(key)) is not None:
            return list(cached)
        vms = Api(Gateway(url, self._setting("token"), self.get_option("ca_path"))).list_vms(filters)
        if has_cache:
            self._cache[key] = vms
        return vms

    def _add(self, vm: Vm) -> None:
        host, variables = self.inventory.add_host(vm["meta"]["name"]), host_variables(vm)
        for kind in self.get_option("group_by"):
            values = variables[GROUPS[kind]]
            for value in values if isinstance(values, list) else [values]:
                if value:
                    self.inventory.add_child(self.inventory.add_group(self._sanitize_group_name(f"{kind}_{value}")), host)
        if address := view.address(vm):
            self.inventory.set_variable(host, "ansible_host", address)
        for name, value in variables.items():
            self.inventory.set_variable(host, name, wrap_var(value))
        variables, strict = self.inventory.get_host(host).get_vars(), self.get_option("strict")
        self._set_composite_vars(self.get_option("compose"), variables, host, strict)
        self._add_host_to_composed_groups(self.get_option("groups"), variables, host, strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), variables, host, strict)
