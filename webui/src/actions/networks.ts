// Actions for client networks, their addresses, and the routing behind them.

import { call } from '../api/call';
import type { DhcpRange, Fabric, Lease, Network, NetworkSpec } from '../api/schema';
import { addressPlan, firstFree, freeSubnet } from '../model/proposals';
import { cluster, networks, nodes } from '../state/store';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { parseTime } from '../text/units';
import { action, type Context, type Values } from './action';
import { editing } from './conflict';
import {
  ARGUMENT,
  advanced,
  check,
  enumeration,
  type Flag,
  integer,
  items,
  kind,
  list,
  NO_FLAG,
  named,
  onOff,
  required,
  text,
  time,
} from './field';

const range = kind({
  parse(typed) {
    const [first, last, more] = typed.split(/\s*-\s*/);
    if (!first || !last || more) throw new Error('expected FIRST-LAST');
    return { first, last };
  },
  show: ({ first, last }: DhcpRange) => `${first}-${last}`,
});

const COMMON = [
  text('spec.description', 'Name', '--description', {
    ...required,
    refusals: /^(network-description|description-taken)$/,
  }),
  integer('spec.mtu', 'MTU', '--mtu', { ...advanced, cleared: 'auto', refusals: /^mtu-range$/ }),
];
const BRIDGED = [
  ...COMMON,
  text('spec.bridged.device', 'Device on the hosts', '--device', { refusals: /^device-name$/ }),
];

const managedFields = (nat: Flag) => [
  ...COMMON,
  text('spec.managed.domain', 'DNS domain', '--domain', { ...required, refusals: /^domain-/ }),
  text('spec.managed.ipv4.subnet', 'IPv4 subnet', '--subnet', {
    hint: 'Such as 10.1.0.0/24.',
    refusals: /^(subnets?-|prefix-length$)/,
  }),
  text('spec.managed.ipv4.gateway', 'IPv4 gateway', '--gateway', { refusals: /^(gateway|\w+-needs-gateway)$/ }),
  range('spec.managed.ipv4.dhcp', 'DHCP range', '--dhcp', {
    hint: 'Such as 10.1.0.100-10.1.0.199.',
    refusals: /^dhcp-range$/,
  }),
  check('spec.managed.nat', 'Reach the outside through NAT', nat),
  ...[
    text('spec.managed.ipv6.subnet', 'IPv6 subnet', '--subnet6', { refusals: /^(subnets?-|prefix-length$)/ }),
    text('spec.managed.ipv6.gateway', 'IPv6 gateway', '--gateway6', { refusals: /^gateway$/ }),
    range('spec.managed.ipv6.dhcp', 'DHCPv6 range', '--dhcp6', { refusals: /^dhcp-range$/ }),
    time('_lease', 'Lease time', '--lease-time', { refusals: /^lease-range$/ }),
    list('spec.managed.nameServers', 'Name servers', '--name-server'),
    list('spec.managed.ntpServers', 'NTP servers', '--ntp-server'),
    text('spec.managed.boot.server', 'Boot server', '--boot-server', { refusals: /^boot-server$/ }),
    text('spec.managed.boot.file', 'Boot file for BIOS', '--boot-file'),
    text('spec.managed.boot.uefiFile', 'Boot file for UEFI', '--uefi-boot-file'),
  ].map((field) => ({ ...field, ...advanced })),
];

/** Removes the parts that were emptied, and sets the lease time of both DHCP ranges. */
function completed<R extends { spec?: NetworkSpec }>(request: R, { values }: Context, old?: NetworkSpec): R {
  const managed = request.spec?.managed ?? {};
  if (managed.boot?.server === '') managed.boot = undefined;
  for (const family of ['ipv4', 'ipv6'] as const) {
    if (managed[family]?.subnet === '') managed[family] = undefined;
    const dhcp = managed[family]?.dhcp;
    if (dhcp) dhcp.leaseSeconds = values._lease ? parseTime(values._lease) : old?.managed?.[family]?.dhcp?.leaseSeconds;
  }
  return request;
}

const takenAddresses = () => [
  ...networks.all.map((network) => network.spec?.managed?.ipv4?.subnet),
  ...nodes.all.map((node) => node.status?.address?.replace(/:\d+$/, '/24')),
  cluster.value.settings?.floatingAddress,
  cluster.value.settings?.migrationNetwork,
  cluster.value.settings?.storageNetwork,
];

const PROPOSALS: Record<string, (values: Values) => string> = {
  'spec.description': ({ vni }) => (networks.all.some((one) => one.spec?.description === 'lan') ? `net${vni}` : 'lan'),
  'spec.managed.domain': (values) => `${values['spec.description']?.trim()}.internal`,
  'spec.managed.ipv4.subnet': () => freeSubnet(takenAddresses()),
  'spec.managed.ipv4.gateway': (values) => addressPlan(values['spec.managed.ipv4.subnet']).gateway,
  'spec.managed.ipv4.dhcp': (values) => addressPlan(values['spec.managed.ipv4.subnet']).dhcp,
  'spec.managed.nat': (values) => (values['spec.managed.ipv4.gateway'] ? 'true' : ''),
};

function networkWarning(values: Values) {
  const has = (part: string) => Boolean(values[`spec.managed.${part}`]?.trim());
  if (!has('ipv4.subnet')) return undefined;
  if (!has('ipv4.gateway')) return 'Without a gateway, the network is not routed and has no DHCP.';
  if (!has('ipv4.dhcp')) return 'Without a DHCP range, VMs need reserved or fixed addresses.';
  return !has('nat') && 'Without NAT, VMs reach the outside only if your router has a route to this subnet.';
}

/** Why the changed values would cut off VMs of the network. */
function changeWarning({ spec, users = [] }: Network, values: Values) {
  if (users.length === 0) return undefined;
  for (const family of ['ipv4', 'ipv6'] as const) {
    const old = spec?.managed?.[family];
    if (!old) continue;
    const typed = (part: string) => values[`spec.managed.${family}.${part}`]?.trim() ?? '';
    if (typed('subnet') !== old.subnet || (old.gateway && typed('gateway') !== old.gateway))
      return "With another subnet or gateway, the VMs can't be reached until they have new addresses.";
  }
  return undefined;
}

const NUMBER = { ...required, refusals: /^(vni-taken|vlan-range)$/ };

export const createNetwork = {
  managed: action('Create network', 'CreateNetwork', {}, pvc`network add`, {
    fields: [
      integer('vni', 'Number', ARGUMENT, {
        ...NUMBER,
        hint: 'The VXLAN identifier.',
        propose: () =>
          String(
            firstFree(
              1001,
              networks.all.map((network) => network.vni),
            ),
          ),
      }),
      ...managedFields('--nat').map((field) => ({ ...field, propose: PROPOSALS[field.path] })),
    ],
    warning: networkWarning,
    run: (request, context) => call('CreateNetwork', completed(request, context), context.signal),
  }),
  bridged: action('Add VLAN', 'CreateNetwork', { spec: { bridged: {} } }, pvc`network add --type bridged`, {
    fields: [integer('vni', 'VLAN', ARGUMENT, NUMBER), ...BRIDGED],
  }),
};

/** `to` proposes SSH to this guest. */
export const forwardPort = (network: string, to?: { vm: string; address: string }) =>
  action(
    'Forward a port',
    'AddForward',
    { network },
    (values) =>
      pvc`network forward add ${network} --to ${[values['forward.to'] || 'ADDRESS', values['forward.toPort']].filter(Boolean).join(':')}`,
    {
      title: to && `Forward a port to ${to.vm}`,
      fields: [
        text('forward.name', 'Name', ARGUMENT, { ...required, initial: to && `${to.vm}-ssh` }),
        enumeration('FORWARD_PROTOCOL', 'tcp udp')('forward.protocol', 'Protocol', '--protocol'),
        text('forward.address', 'External IP', '--address', {
          hint: 'Default: the floating address.',
          refusals: /^(forward|outside)-address/,
        }),
        integer('forward.port', 'External port', '--port', {
          ...required,
          initial:
            to &&
            String(
              firstFree(
                2222,
                networks.all.flatMap(({ forwards = [] }) => forwards.map((one) => one.port)),
              ),
            ),
          refusals: /^(forward-port|port-of-hosts)$/,
        }),
        text('forward.to', 'Guest address', NO_FLAG, {
          ...required,
          initial: to?.address,
          refusals: /^translation-target$/,
        }),
        integer('forward.toPort', 'Guest port', NO_FLAG, { initial: to && '22' }),
      ],
    },
  );

export function networkActions(object: Network) {
  const network = nameOf(object);
  return {
    edit: editing(
      object,
      () => call('GetNetwork', { name: network }),
      ({ spec, meta, users }) =>
        action(
          'Edit network',
          'UpdateNetwork',
          { name: network, spec, expectedRevision: meta?.revision },
          pvc`network modify ${network}`,
          {
            fields: spec?.managed ? managedFields(onOff('--nat')) : BRIDGED,
            warning: (values) => changeWarning({ spec, users }, values),
            run: (request, context) => call('UpdateNetwork', completed(request, context, spec), context.signal),
          },
        ),
    ),
    remove: action('Remove', 'DeleteNetwork', { name: network }, pvc`network remove ${network}`, {
      confirm: 'The network is removed with its reservations and firewall rules.',
      typed: object.spec?.description || network,
      next: () => '/networks',
    }),
    forward: forwardPort(network),
    address: action('Add external IP', 'AddOutsideAddress', { network }, pvc`network address add ${network}`, {
      fields: [
        named('outsideAddress.address', 'External IP'),
        text('outsideAddress.to', 'Guest address', '--to', required),
      ],
    }),
  };
}

export const reserve = (network: string, { hostname, vm, mac, address = '' }: Lease = {}) =>
  action(
    'Reserve address',
    'AddReservation',
    { network, reservation: { hostname: hostname || vm, mac } },
    pvc`network dhcp add ${network}`,
    {
      fields: [
        named('reservation.hostname', 'Hostname'),
        named('reservation.mac', 'MAC address'),
        text('reservation.ipv4', 'IPv4 address', ARGUMENT, { initial: address.includes(':') ? '' : address }),
        text('reservation.ipv6', 'IPv6 address', ARGUMENT, { initial: address.includes(':') ? address : '' }),
      ],
    },
  );

export const removeFromNetwork = (network: string) => ({
  reservation: (hostname?: string) =>
    action('Remove', 'RemoveReservation', { network, hostname }, pvc`network dhcp remove ${network} ${hostname}`, {
      confirm: `${hostname} loses its fixed address.`,
    }),
  lease: (lease: Lease) =>
    action('Remove', 'DeleteLease', { name: nameOf(lease) }, pvc`network lease remove ${network} ${lease.address}`, {
      subject: `network/${network}`,
      confirm: `Another NIC can then get ${lease.address}.`,
    }),
  forward: (forward?: string) =>
    action('Remove', 'RemoveForward', { network, forward }, pvc`network forward remove ${network} ${forward}`, {
      confirm: `The port forward ${forward} is removed.`,
    }),
  address: (address?: string) =>
    action('Remove', 'RemoveOutsideAddress', { network, address }, pvc`network address remove ${network} ${address}`, {
      confirm: `${address} is no longer forwarded to the guest.`,
    }),
});

const presentFabric = async () => (await call('GetFabric', {})).fabric ?? {};

const FORWARDERS = 'forwarders.addresses';
const resolversOption: Flag = (on, values) =>
  items(values[FORWARDERS] ?? '').length ? [] : ['--forwarder', on ? 'host' : 'none'];

export const editFabric = (present: Fabric = {}) =>
  editing(present, presentFabric, (fabric) =>
    action('Edit settings', 'UpdateFabric', {}, pvc`network fabric set`, {
      current: {
        asn: fabric.asn,
        zoneSecondaries: { addresses: fabric.zoneSecondaries },
        forwarders: { addresses: fabric.forwarders },
        hostResolvers: !fabric.noHostResolvers,
      },
      fields: [
        integer('asn', 'AS number', '--asn'),
        list('zoneSecondaries.addresses', 'Secondary name servers', '--zone-secondary'),
        list(FORWARDERS, 'DNS forwarders', (typed) => items(typed).flatMap((address) => ['--forwarder', address])),
        check('hostResolvers', "Without forwarders, use the hosts' resolvers", resolversOption, {
          sentWith: FORWARDERS,
        }),
      ],
    }),
  );

export const addPeer = action('Add router', 'AddPeer', { peer: { bfd: true } }, pvc`network peer add`, {
  fields: [
    named('peer.name'),
    named('peer.address', 'Address'),
    integer('peer.asn', 'AS number', '--asn', required),
    check('peer.bfd', 'Monitor the link with BFD', () => ['--no-bfd']),
  ],
});

export const removePeer = (name?: string) =>
  action('Remove', 'RemovePeer', { name }, pvc`network peer remove ${name}`, {
    confirm: `The networks are no longer announced to ${name}.`,
  });
