// Actions for nodes, and for new hosts that become nodes.

import { call } from '../api/call';
import type { Bmc, Node } from '../api/schema';
import { nameOf, word } from '../text/format';
import { pvc } from '../text/shell';
import { showTime } from '../text/units';
import { action } from './action';
import { nodeChoices } from './choices';
import { editing } from './conflict';
import { check, enumeration, NO_FLAG, onOff, required, secret, text, time } from './field';

async function flushPlan(name: string): Promise<string[]> {
  const { moves = [], stuck = [] } = await call('PlanFlush', { name });
  return [
    ...stuck.map(({ vm, reason }) => `${vm} can't move: ${reason}`),
    ...moves.map(({ vm, to }) => `${vm} moves to ${to}`),
  ];
}

const risk = (name: string) =>
  `Check that ${name} is really off. If it is not, a VM may run twice and destroy its data.`;

/** For a node that a restored cluster waits for. It need not have joined. */
export const confirmEmpty = (node: string) =>
  action(`Confirm ${node} is off`, 'ConfirmNodeOff', { node }, pvc`node confirm-off ${node}`, {
    confirm: risk(node),
    typed: node,
  });

/** The method replaces all settings, so the form begins with the present ones. */
function bmcFields(bmc: Bmc = {}) {
  const address = (bmc.address ?? '') + (bmc.system ?? '');
  const present = (seconds?: number) => (seconds ? showTime(seconds) : '');
  return [
    text('address', 'Address', '--address', { ...required, initial: address }),
    text('user', 'User', '--user', { ...required, initial: bmc.user }),
    secret('password', 'Password', NO_FLAG),
    enumeration('BMC_ADAPTER', 'auto native ipmitool redfish')('adapter', 'Adapter', '--adapter', {
      initial: word(bmc.adapter, 'BMC_ADAPTER'),
    }),
    time('answerTimeoutSeconds', 'Response timeout', '--answer-timeout', {
      initial: present(bmc.answerTimeoutSeconds),
      hint: 'Default: 60s with Redfish, 5s with IPMI.',
    }),
    time('powerTimeoutSeconds', 'Power action timeout', '--power-timeout', {
      initial: present(bmc.powerTimeoutSeconds),
      hint: 'Default: 60s.',
    }),
    check('trustWiring', "Accept it even if its identity differs from the host's", '--trust-wiring', {
      // Nobody has vouched for the BMC at another address.
      propose: (values) => (bmc.trusted && values.address?.trim() === address ? 'true' : ''),
    }),
  ];
}

export function nodeActions(node: Node) {
  const name = nameOf(node);
  const needsBmc = { obstacle: !node.spec?.bmc && 'The node has no BMC.' };
  const cut = {
    ...needsBmc,
    typed: name,
    confirm: `The power of ${name} is cut without a shutdown.`,
    fields: [check('force', 'Even if VMs, the quorum or Ceph need it', '--force')],
  };
  return {
    flush: action('Start maintenance', 'FlushNode', { name }, pvc`node flush ${name}`, {
      confirm: `The VMs on ${name} move to other nodes, and it takes no new ones.`,
      preview: () => flushPlan(name),
      fields: [check('stopUnmovable', "Shut down VMs that can't move", '--stop-unmovable')],
    }),
    ready: action('Make ready', 'ReadyNode', { name }, pvc`node ready ${name}`, {
      confirm: `${name} takes VMs again, and those that left it return.`,
      fields: [check('noReturn', 'Leave the VMs where they are', '--no-return')],
    }),
    confirmOff: action(
      'Confirm it is off',
      'FenceNode',
      { name, confirmedOff: true },
      pvc`node fence ${name} --confirm-off`,
      { confirm: `${risk(name)} Its VMs then start on other nodes.`, typed: name },
    ),
    edit: editing(
      node,
      () => call('GetNode', { name }),
      ({ spec }) =>
        action('Edit settings', 'UpdateNode', { name }, pvc`node update ${name}`, {
          current: spec,
          fields: [
            enumeration('ON_RETURN', 'automatic home manual')('onReturn', 'After a fence', '--on-return', {
              hint: 'automatic: it takes VMs again. home: its VMs also return. manual: you make it ready.',
            }),
            enumeration('ISOLATION', 'keep stop')('isolation', 'VMs when it is cut off', '--isolation'),
            enumeration('ON_SHUTDOWN', 'move stop keep')('onShutdown', 'VMs when it shuts down', '--on-shutdown'),
            check('schedulable', 'Accept new VMs', onOff('--schedulable')),
          ],
        }),
    ),
    setBmc: action('Set BMC', 'SetNodeBmc', { name }, pvc`node bmc set ${name}`, {
      fields: bmcFields(node.spec?.bmc),
    }),
    checkBmc: action('Check BMC', 'CheckNodeBmc', { name }, pvc`node bmc check ${name}`, {
      ...needsBmc,
      result: (bmc) =>
        `Power: ${word(bmc.power, 'POWER_STATE')}\nIdentity: ${word(bmc.wiring, 'WIRING')}\nHealth: ${bmc.health || 'not reported'}`,
    }),
    clearBmc: action('Remove BMC', 'ClearNodeBmc', { name }, pvc`node bmc clear ${name}`, {
      ...needsBmc,
      confirm: `The cluster can no longer power ${name} off to fence it.`,
    }),
    powerOn: action('Power on', 'SetNodePower', { name, action: 'POWER_ACTION_ON' }, pvc`node power ${name} on`, {
      ...needsBmc,
      result: ({ power }) => `Power: ${word(power, 'POWER_STATE')}`,
    }),
    powerOff: action(
      'Power off',
      'SetNodePower',
      { name, action: 'POWER_ACTION_OFF' },
      pvc`node power ${name} off`,
      cut,
    ),
    cycle: action(
      'Power cycle',
      'SetNodePower',
      { name, action: 'POWER_ACTION_CYCLE' },
      pvc`node power ${name} cycle`,
      cut,
    ),
    fence: action('Fence', 'FenceNode', { name }, pvc`node fence ${name}`, {
      confirm: `${name} is cut off from the disks. Its VMs start on other nodes.`,
      typed: name,
      fields: [check('force', 'Even if it is reachable', '--force')],
    }),
    remove: action('Remove', 'DeleteNode', { name }, pvc`node remove ${name}`, {
      confirm: `${name} leaves the cluster. Its certificate is rejected from then on.`,
      typed: name,
      next: () => '/nodes',
    }),
  };
}

export const memberActions = (node: string) => ({
  leader: action('Make leader', 'TransferLeadership', { node }, pvc`cluster leader --hand-over --to ${node}`),
  primary: action('Make primary', 'HandOverPrimary', { node }, pvc`node primary ${node}`, {
    confirm: `${node} takes over the gateways, DHCP, DNS and the floating address.`,
  }),
  voter: action('Make voter', 'SetVoter', { node, voter: true }, pvc`cluster voter add ${node}`, {
    confirm: `${node} stores the cluster's state and counts for the quorum.`,
  }),
  standby: action('Make standby', 'SetVoter', { node, standby: true }, pvc`cluster voter standby ${node}`, {
    confirm: `${node} stores the cluster's state, but votes only after a voter has failed.`,
  }),
  hypervisor: action('Make hypervisor', 'SetVoter', { node }, pvc`cluster voter remove ${node}`, {
    confirm: `${node} only runs VMs, and no longer stores the cluster's state.`,
  }),
});

const ORDER = [
  text('order.node', 'Node name', '--name', required),
  text('order.disk', 'System disk', '--disk', {
    hint: 'Name or serial number. Two become a RAID 1: sda,sdb. Default: the smallest empty one.',
  }),
  text('order.address', 'Address', '--address'),
  check('order.wipe', 'Overwrite the disk even if it holds data', '--wipe'),
];

export const enrollmentActions = {
  open: action(
    'Open enrollment',
    'OpenEnrollment',
    {},
    ({ firstAddress, lastAddress }) =>
      pvc`node enroll ${firstAddress ? ['--addresses', `${firstAddress}-${lastAddress}`] : []}`,
    {
      confirm: 'Servers that boot from the cluster network get one of these addresses, and wait to be accepted.',
      fields: [
        text('firstAddress', 'First address', NO_FLAG),
        text('lastAddress', 'Last address', NO_FLAG),
        time('lifetimeSeconds', 'Open for', '--for'),
        text('node', 'Served by', '--on', { choices: nodeChoices }),
      ],
    },
  ),
  close: action('Close enrollment', 'CloseEnrollment', {}, pvc`node enroll --stop`, {
    confirm: 'Servers that are waiting to be accepted are removed from the list.',
  }),
  expect: action('Accept in advance', 'ExpectNewHost', {}, pvc`node expect`, {
    fields: [text('mac', 'MAC address', '--mac', required), ...ORDER],
  }),
};

export const newHostActions = (name: string) => ({
  accept: action('Accept', 'AcceptNewHost', { name }, pvc`node accept ${name}`, {
    confirm: `Check that the server's screen shows ${name}. A system is then installed on its disk.`,
    fields: ORDER,
  }),
  forget: action('Forget', 'DeleteNewHost', { name }, pvc`node forget ${name}`, {
    confirm: `If ${name} is being installed, it can no longer join.`,
  }),
});
