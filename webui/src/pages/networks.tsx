// All client networks as a diagram and a table, and the routing that they share.

import { addPeer, createNetwork, editFabric, networkActions, removePeer } from '../actions/networks';
import type { Peer } from '../api/schema';
import { Button } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { State } from '../parts/icon';
import { Commands, Facts, Heading, Panel } from '../parts/layout';
import { Reach } from '../parts/reach';
import { Table } from '../parts/table';
import { useQuery } from '../state/query';
import { parameter } from '../state/route';
import { networkName, networks, vmsInNetwork } from '../state/store';
import { count, nameOf, yesNo } from '../text/format';
import { NetworkFacts, RuleSummary, subnetsOf } from './network';
import { NetworkMap } from './network-map';

const AllNetworks = () => (
  <Panel title="All networks">
    <Table
      rows={networks.all}
      id={nameOf}
      empty="There are no networks yet. Create one, or add a VLAN of your site."
      actions={(network) => [networkActions(network).edit, networkActions(network).remove]}
      columns={(column) => ({
        Name: column.link('network', nameOf),
        Number: (network) => network.vni,
        Subnets: column.mono(subnetsOf),
        Domain: (network) => network.spec?.managed?.domain,
        VMs: column.amount((network) => vmsInNetwork(nameOf(network)).length),
        'Firewall rules': column.amount((network) => network.acl?.length ?? 0),
      })}
    />
  </Panel>
);

export function NetworksPage() {
  const selected =
    networks.get(parameter('selected')) ??
    [...networks.all].sort((a, b) => vmsInNetwork(nameOf(b)).length - vmsInNetwork(nameOf(a)).length)[0];
  const managed = networks.all.find((network) => network.spec?.managed);
  const query = useQuery('GetFabric', {}, 30);
  // All managed networks share the same BGP sessions.
  const state = useQuery('GetNetworkState', managed ? { name: nameOf(managed) } : null, 15).data;
  const sessions = ({ address }: Peer) =>
    (state?.hosts ?? []).flatMap(({ node, peers = [] }) =>
      peers
        .filter((peer) => peer.address === address)
        .map((peer) => (
          <>
            <State
              text={`${node}: ${peer.state?.toLowerCase()}`}
              tone={peer.state === 'Established' ? 'ok' : 'bad'}
            />{' '}
          </>
        )),
    );
  return (
    <>
      <Heading title="Networks" about={count(networks.all.length, 'network')}>
        <Button action={createNetwork.bridged} />
        <Button action={createNetwork.managed} look="main" />
      </Heading>
      {selected && (
        <div class="columns uneven">
          <div class="stack">
            <NetworkMap selected={nameOf(selected)} peers={query.data?.fabric?.peers ?? []} state={state} />
            <AllNetworks />
          </div>
          <div class="stack">
            <Panel
              title={networkName(nameOf(selected))}
              tools={<a href={`/networks/${nameOf(selected)}`}>Open network</a>}
            >
              <NetworkFacts network={selected} />
            </Panel>
            {selected.spec?.managed && <RuleSummary network={selected} />}
            <Reach />
          </div>
        </div>
      )}
      {!selected && <AllNetworks />}
      <Loaded query={query}>
        {({ fabric = {}, floatingAddress }) => (
          <div class="columns uneven">
            <Panel title="Upstream routers" tools={<Button action={addPeer} />}>
              <Table
                rows={fabric.peers}
                id={(peer) => peer.name}
                empty="The networks are not announced to any router."
                actions={(peer) => [removePeer(peer.name)]}
                columns={(column) => ({
                  Name: (peer) => peer.name,
                  Address: column.mono((peer) => peer.address),
                  AS: (peer) => peer.asn,
                  BFD: (peer) => yesNo(peer.bfd),
                  'BGP sessions': { value: (peer) => peer.name, show: sessions, look: 'long' },
                })}
              />
            </Panel>
            <Panel title="Routing and DNS" tools={<Button action={editFabric(fabric)} />}>
              <Facts
                of={{
                  'AS number': fabric.asn,
                  'Floating address': floatingAddress,
                  'DNS forwarders':
                    fabric.forwarders?.join(', ') || (fabric.noHostResolvers ? 'none' : "the hosts' resolvers"),
                  'Secondary name servers': fabric.zoneSecondaries?.join(', '),
                }}
              />
            </Panel>
          </div>
        )}
      </Loaded>
      <Commands lines={['pvc network list', 'pvc network topology', 'pvc network fabric info']} />
    </>
  );
}
