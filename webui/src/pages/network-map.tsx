// A diagram of upstream routers, coordinators, networks and the nodes that run their VMs.
import type { NetworkState, Peer } from '../api/schema';
import { isDown, isOff, nodeOf, nodeState } from '../model/states';
import { cluster, networkName, networks, nodes, vmsInNetwork } from '../state/store';
import { count, nameOf } from '../text/format';
import { subnetsOf } from './network';

interface Box {
  title: string;
  note: string;
  href?: string;
  look?: string;
}
interface Place {
  x: number;
  y: number;
  width: number;
}

const ROW = 62;
const COLUMNS = {
  Routers: { x: 1, width: 120 },
  Coordinators: { x: 180, width: 160 },
  Networks: { x: 410, width: 210 },
  Nodes: { x: 695, width: 130 },
};

function Line({ from, to, look = '' }: { from: Place; to: Place; look?: string }) {
  const start = from.x + from.width;
  const middle = (start + to.x) / 2;
  return (
    <path class={`wire ${look}`} d={`M${start} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${to.x} ${to.y}`} />
  );
}

function Shape({ x, y, width, title, note, href, look = '' }: Box & Place) {
  const cut = (text: string, letter: number) =>
    text.length * letter > width - 18 ? `${text.slice(0, (width - 26) / letter)}…` : text;
  return (
    <a href={href}>
      <rect class={look} x={x} y={y - 24} width={width} height="48" rx="3" />
      <text class="title" x={x + 12} y={y - 4}>
        {cut(title, 8)}
      </text>
      <text x={x + 12} y={y + 14}>
        {cut(note, 6.5)}
      </text>
    </a>
  );
}

export function NetworkMap({ selected, peers, state }: { selected: string; peers: Peer[]; state?: NetworkState }) {
  const height = ROW * Math.max(4, peers.length, networks.all.length, nodes.all.length);
  const arrange = <T extends Box>(column: keyof typeof COLUMNS, boxes: T[]) =>
    boxes.map((box, index) => ({ ...box, ...COLUMNS[column], y: 30 + (height * (index + 0.5)) / boxes.length }));
  const nodeBoxes = nodes.all.map((node) => ({
    title: nameOf(node),
    href: `/nodes/${nameOf(node)}`,
    down: isDown(node) && { note: nodeState(node).text, look: 'down' },
    coordinator: node.spec?.role === 'NODE_ROLE_COORDINATOR',
    primary: cluster.value.primary?.node === nameOf(node),
    vms: vmsInNetwork(selected).filter((vm) => nodeOf(vm) === nameOf(node) && !isOff(vm)).length,
  }));
  const routers = arrange(
    'Routers',
    peers.map((peer) => ({ title: peer.name ?? '', note: `AS ${peer.asn}`, address: peer.address })),
  );
  const coordinators = arrange(
    'Coordinators',
    nodeBoxes
      .filter((box) => box.coordinator)
      .map((box) => ({
        ...box,
        note: box.primary ? 'gateway, DHCP, DNS' : 'standby',
        look: box.primary ? 'primary' : '',
        ...box.down,
      })),
  );
  const nets = arrange(
    'Networks',
    networks.all.map((network) => {
      const name = nameOf(network);
      return {
        title: networkName(name),
        note: `${count(vmsInNetwork(name).length, 'VM')}, ${subnetsOf(network)}`,
        href: `/networks?selected=${name}`,
        look: name === selected ? 'selected' : '',
        managed: network.spec?.managed,
      };
    }),
  );
  const hosts = arrange(
    'Nodes',
    nodeBoxes.map((box) => ({ ...box, note: count(box.vms, 'VM'), ...box.down })),
  );
  const primary = coordinators.find((box) => box.primary);
  const chosen = nets.find((box) => box.look);
  const session = (node: string, address?: string) =>
    state?.hosts?.find((host) => host.node === node)?.peers?.find((peer) => peer.address === address);
  return (
    <div class="sheet map">
      <svg viewBox={`0 0 826 ${height + 34}`}>
        <title>Diagram of the networks. The table shows the same.</title>
        {Object.entries(COLUMNS).map(([title, { x }]) => (
          <text x={x} y="16">
            {title}
          </text>
        ))}
        {!routers.length && (
          <text x="1" y={34 + height / 2}>
            None
          </text>
        )}
        {routers.flatMap((from) =>
          coordinators.map((to) => {
            const known = session(to.title, from.address);
            return <Line from={from} to={to} look={known && known.state !== 'Established' ? 'down' : to.look} />;
          }),
        )}
        {primary && nets.filter((to) => to.managed).map((to) => <Line from={primary} to={to} look={to.look} />)}
        {chosen && hosts.filter((to) => to.vms).map((to) => <Line from={chosen} to={to} look="selected" />)}
        {[...routers, ...coordinators, ...nets, ...hosts].map((box) => (
          <Shape {...box} />
        ))}
      </svg>
    </div>
  );
}
