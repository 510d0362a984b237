// The page of one client network: its VMs, DHCP, firewall and NAT.

import { networkActions, removeFromNetwork, reserve } from '../actions/networks';
import { firewallActions, firewallRuleActions, showPorts } from '../actions/rules';
import type { AclRule, Network } from '../api/schema';
import { catchAllOf, comesAfter, rulesInOrder } from '../model/firewall';
import { parseIp } from '../model/ip';
import { Button, Buttons } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { History } from '../parts/history';
import { State } from '../parts/icon';
import { AdminMark, Commands, Facts, Heading, Meter, Missing, Panel, Tabs } from '../parts/layout';
import { Reach } from '../parts/reach';
import { Table } from '../parts/table';
import { VmTable } from '../parts/vm-table';
import { useQuery } from '../state/query';
import { networkName, networks, vmsInNetwork } from '../state/store';
import { count, nameOf, sum, word, yesNo } from '../text/format';
import { pvc } from '../text/shell';

type Props = { network: Network; name: string };

const numeric = (address?: string) => Number(parseIp(address)?.value ?? 0);
const families = ({ spec }: Network) => [spec?.managed?.ipv4 ?? [], spec?.managed?.ipv6 ?? []].flat();
export const subnetsOf = (network: Network) =>
  families(network)
    .map((family) => family.subnet)
    .join(', ') || `VLAN ${network.vni}`;

export function NetworkFacts({ network }: { network: Network }) {
  const { managed, bridged, mtu } = network.spec ?? {};
  const [first = 0, last = 0] = [managed?.ipv4?.dhcp?.first, managed?.ipv4?.dhcp?.last].map(numeric);
  const leases = useQuery('ListLeases', first ? { network: nameOf(network) } : null, 20).data;
  const used =
    leases?.leases?.filter(({ address }) => first <= numeric(address) && numeric(address) <= last).length ?? 0;
  const total = last - first + 1;
  return (
    <Facts
      of={{
        Kind: managed ? `managed, VXLAN ${network.vni}` : `bridged, VLAN ${network.vni}`,
        Subnets: managed && subnetsOf(network),
        Gateways: families(network)
          .flatMap((family) => family.gateway || [])
          .join(', '),
        DHCP: families(network)
          .flatMap(({ dhcp }) => (dhcp ? `${dhcp.first} to ${dhcp.last}` : []))
          .join(', '),
        Leased: leases && (
          <Meter used={used} total={total}>
            {used} of {total} IPv4 addresses
          </Meter>
        ),
        Domain: managed?.domain,
        'Name servers': managed?.nameServers?.join(', '),
        NAT: managed && !managed.management && yesNo(managed.nat),
        Management: managed?.management && "outside this network, its VMs reach only the coordinators' API",
        Device: bridged?.device,
        MTU: mtu || 'automatic',
        VMs: vmsInNetwork(nameOf(network)).length,
      }}
    />
  );
}

function Summary({ network, name }: Props) {
  const query = useQuery('GetNetworkState', { name }, 15);
  return (
    <>
      <div class="columns">
        <Panel title="Settings">
          <NetworkFacts network={network} />
        </Panel>
        <Panel title="On the nodes">
          <Loaded query={query}>
            {({ hosts }) => (
              <Table
                rows={hosts}
                id={(host) => host.node}
                empty="No node carries this network."
                columns={(column) => ({
                  Node: column.link('node', (host) => host.node),
                  Bridge: column.state((host) =>
                    host.problem
                      ? { text: 'unknown', tone: 'bad' }
                      : host.bridge
                        ? { text: 'up', tone: 'ok' }
                        : { text: 'absent', tone: 'off' },
                  ),
                  Role: (host) => word(host.stance, 'NETWORK_STANCE'),
                  Note: column.long((host) => host.problem || host.unknown?.join('; ')),
                })}
              />
            )}
          </Loaded>
        </Panel>
      </div>
      <Panel title="VMs">
        <VmTable rows={vmsInNetwork(name)} empty="No VM has a NIC in this network." />
      </Panel>
      <Commands lines={[pvc`network info ${name} --state`]} />
    </>
  );
}

function Dhcp({ network, name }: Props) {
  const query = useQuery('ListLeases', { network: name });
  const remove = removeFromNetwork(name);
  return (
    <>
      <Panel title="Reservations" tools={<Button action={reserve(name)} />}>
        <Table
          rows={network.reservations}
          id={(one) => one.hostname}
          empty="No address is reserved."
          actions={(one) => [remove.reservation(one.hostname)]}
          columns={(column) => ({
            Hostname: (one) => one.hostname,
            MAC: column.mono((one) => one.mac),
            IPv4: column.mono((one) => one.ipv4),
            IPv6: column.mono((one) => one.ipv6),
          })}
        />
      </Panel>
      <Panel title="Leases">
        <Loaded query={query}>
          {({ leases }) => (
            <Table
              rows={leases}
              id={(lease) => lease.address}
              empty="No address is leased."
              actions={(lease) => [reserve(name, lease), remove.lease(lease)]}
              columns={(column) => ({
                Address: column.mono((lease) => lease.address),
                VM: column.link('vm', (lease) => lease.vm),
                Hostname: (lease) => lease.hostname,
                MAC: column.mono((lease) => lease.mac),
                Expires: column.time((lease) => lease.expireTime),
              })}
            />
          )}
        </Loaded>
      </Panel>
      <Commands lines={[pvc`network dhcp list ${name}`, pvc`network lease list ${name}`]} />
    </>
  );
}

const RULES_SHOWN = 6;
const allRules = ({ acl = [] }: Network): AclRule[] => [
  ...rulesInOrder(acl, 'ACL_DIRECTION_IN'),
  ...rulesInOrder(acl, 'ACL_DIRECTION_OUT'),
];
const matchOf = ({ raw, protocol, ports, sources, destinations }: AclRule) =>
  raw ||
  [
    word(protocol, 'ACL_PROTOCOL').replace('any', ''),
    showPorts(ports),
    sources?.length && `from ${sources.join(', ')}`,
    destinations?.length && `to ${destinations.join(', ')}`,
  ]
    .filter(Boolean)
    .join(' ') ||
  'everything';

export const RuleSummary = ({ network }: { network: Network }) => (
  <Panel
    title="Firewall"
    tools={<a href={`/networks/${nameOf(network)}/firewall`}>{count(network.acl?.length ?? 0, 'rule')}</a>}
  >
    <Table
      rows={allRules(network).slice(0, RULES_SHOWN)}
      id={(rule) => rule.name}
      empty="There are no rules."
      columns={() => ({
        Direction: (rule) => word(rule.direction, 'ACL_DIRECTION'),
        Match: matchOf,
        Action: (rule) => word(rule.action, 'ACL_ACTION'),
      })}
    />
  </Panel>
);

function Match({ rule, catchAll }: { rule: AclRule; catchAll?: AclRule }) {
  return (
    <>
      {matchOf(rule)}{' '}
      {catchAll && comesAfter(rule, catchAll) && <State tone="warn" text={`never reached: after "${catchAll.name}"`} />}
    </>
  );
}

function Firewall({ network, name }: Props) {
  const counts = useQuery('GetNetworkState', { name }, 15).data?.hosts?.flatMap((host) => host.counts ?? []);
  return (
    <>
      <Panel title="Firewall rules" tools={<Buttons actions={firewallActions(network)} />}>
        <p class="in quiet">The first rule that matches decides. Traffic that no rule matches is accepted.</p>
        <Table
          rows={allRules(network)}
          id={(rule) => rule.name}
          empty="There are no rules."
          actions={(rule) => firewallRuleActions(network, rule)}
          columns={(column) => ({
            Name: (rule) => rule.name,
            Direction: (rule) => word(rule.direction, 'ACL_DIRECTION'),
            Order: (rule) => rule.order,
            Match: {
              ...column.long(matchOf),
              show: (rule) => <Match rule={rule} catchAll={catchAllOf(network.acl ?? [], rule.direction)} />,
            },
            Action: (rule) => word(rule.action, 'ACL_ACTION'),
            Packets: column.amount(
              (rule) => counts && sum(counts, (one) => (one.rule === rule.name ? one.packets : 0)),
            ),
            Description: column.long((rule) => rule.description),
          })}
        />
      </Panel>
      <Reach />
      <Commands lines={[pvc`network acl list ${name}`]} />
    </>
  );
}

function Nat({ network, name }: Props) {
  const { forward, address } = networkActions(network);
  const remove = removeFromNetwork(name);
  return (
    <>
      <Panel title="Port forwards" tools={<Button action={forward} />}>
        <Table
          rows={network.forwards}
          id={(one) => one.name}
          empty="No port is forwarded."
          actions={(one) => [remove.forward(one.name)]}
          columns={() => ({
            Name: (one) => one.name,
            Protocol: (one) => word(one.protocol, 'FORWARD_PROTOCOL'),
            External: (one) => `${one.address || 'floating address'}, port ${one.port}`,
            Guest: (one) => `${one.to}, port ${one.toPort || one.port}`,
          })}
        />
      </Panel>
      <Panel title="External IPs" tools={<Button action={address} />}>
        <Table
          rows={network.outsideAddresses}
          id={(one) => one.address}
          empty="No guest has an external IP."
          actions={(one) => [remove.address(one.address)]}
          columns={(column) => ({
            'External IP': column.mono((one) => one.address),
            Guest: column.mono((one) => one.to),
          })}
        />
      </Panel>
      <Commands lines={[pvc`network forward list ${name}`, pvc`network address list ${name}`]} />
    </>
  );
}

export function NetworkPage({ name }: { name: string }) {
  const network = networks.get(name);
  if (!network) return <Missing what={`network ${name}`} />;
  const { edit, remove } = networkActions(network);
  const props = { network, name };
  const managed = Boolean(network.spec?.managed);
  return (
    <>
      <Heading
        title={networkName(name)}
        about={
          <>
            {subnetsOf(network)}
            <AdminMark of={`network/${name}`} />
          </>
        }
      >
        <Buttons actions={[edit, remove]} />
      </Heading>
      <Tabs
        base={`/networks/${name}`}
        tabs={{
          Summary: <Summary {...props} />,
          DHCP: managed && <Dhcp {...props} />,
          Firewall: managed && <Firewall {...props} />,
          NAT: managed && <Nat {...props} />,
          Events: (
            <>
              <History subject={`network/${name}`} />
              <Commands lines={[pvc`network history ${name}`]} />
            </>
          ),
        }}
      />
    </>
  );
}
