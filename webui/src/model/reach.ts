// Works out what PVC's firewall does with a new connection. It follows docs/firewall.md, and sends no packet.
import type { AclRule, Network, Nic, Node, Vm } from '../api/schema';
import { nameOf, word } from '../text/format';
import { contains, type Ip, parseIp } from './ip';
import { isRunning } from './states';

export interface Site {
  vms: Vm[];
  networks: Network[];
  nodes: Node[];
  floatingAddress?: string;
  addresses(nics: Nic[]): string[];
}

export interface Service {
  /** tcp, udp, sctp or ping. */
  protocol: string;
  port: number;
}

export interface Verdict {
  answer: 'yes' | 'no' | 'unknown';
  reason: string;
}

interface End {
  label: string;
  ip?: Ip;
  network?: Network;
  vm?: Vm;
  nic?: Nic;
}

const yes = (reason: string): Verdict => ({ answer: 'yes', reason });
const no = (reason: string): Verdict => ({ answer: 'no', reason });
const unknown = (reason: string): Verdict => ({ answer: 'unknown', reason });
const title = (network: Network) => network.spec?.description || nameOf(network);
const family = (network: Network | undefined, ip: Ip) => network?.spec?.managed?.[ip.bits === 32 ? 'ipv4' : 'ipv6'];
const isFloating = (site: Site, ip: Ip) => contains(site.floatingAddress?.split('/')[0], ip);
const ONLY_API = "From a management network, VMs reach only the coordinators' API.";
/** Loopback, link-local, multicast and the like. */
const NOT_ROUTED = ['0.0.0.0/8', '127.0.0.0/8', '169.254.0.0/16', '224.0.0.0/3', '::/127', 'fe80::/10', 'ff00::/8'];

const atAddress = (site: Site, ip: Ip): End => ({
  label: ip.text,
  ip,
  network: site.networks.find((network) => contains(family(network, ip)?.subnet, ip)),
});

/** An address, or each address of each NIC of a VM. */
function endsOf(site: Site, text: string): End[] {
  const address = parseIp(text);
  if (address) return [atAddress(site, address)];
  const vm = site.vms.find((one) => nameOf(one) === text);
  if (!vm) throw new Error(`"${text}" is neither a VM nor an IP address.`);
  if (!vm.spec?.nics?.length) throw new Error(`${text} has no NIC.`);
  return vm.spec.nics.flatMap((nic) => {
    const end = { label: text, vm, nic, network: site.networks.find((one) => nameOf(one) === nic.network) };
    const ips = site.addresses([nic]).flatMap((one) => parseIp(one.replace(/\/(32|128)$/, '')) ?? []);
    return ips.length ? ips.map((ip): End => ({ ...end, ip, label: ip.text })) : end;
  });
}

function matches(rule: AclRule, from: Ip, to: Ip, { protocol, port }: Service): boolean {
  const sent = protocol !== 'ping' ? protocol : to.bits === 32 ? 'icmp' : 'icmpv6';
  const covers = (subnets: string[] | undefined, ip: Ip) =>
    !subnets?.length || subnets.some((one) => contains(one, ip));
  return (
    ['', 'any', sent].includes(word(rule.protocol, 'ACL_PROTOCOL')) &&
    covers(rule.sources, from) &&
    covers(rule.destinations, to) &&
    (!rule.ports?.length || rule.ports.some(({ first = 0, last }) => first <= port && port <= (last || first)))
  );
}

/** The rules of one direction, in the order in which they are checked. */
export const rulesInOrder = ({ acl = [] }: Network, direction: 'in' | 'out') =>
  acl
    .filter((rule) => word(rule.direction, 'ACL_DIRECTION') === direction)
    .sort((a, b) => (a.order ?? 0) - (b.order ?? 0) || ((a.name ?? '') < (b.name ?? '') ? -1 : 1));

function filter(network: Network, direction: 'in' | 'out', from: Ip, to: Ip, service: Service): Verdict {
  const name = title(network);
  if (!family(network, to)?.gateway) return no(`${name} has no gateway for it, so PVC does not route it.`);
  if (direction === 'out' && network.spec?.managed?.management) return no(ONLY_API);
  const rule = rulesInOrder(network, direction).find((one) => one.raw || matches(one, from, to, service));
  if (!rule) return yes(`${name} lets it ${direction}: no rule matches.`);
  if (rule.raw) return unknown(`It meets the raw rule ${rule.name} of ${name}, which only nftables can read.`);
  const action = word(rule.action, 'ACL_ACTION');
  return action === 'accept'
    ? yes(`Rule ${rule.name} of ${name} lets it ${direction}.`)
    : no(`Rule ${rule.name} of ${name} ${action}s it.`);
}

/** Where a port forward or an outside address leads. */
function translated(site: Site, ip: Ip, { protocol, port }: Service) {
  const forward = site.networks
    .flatMap((network) => network.forwards ?? [])
    .find(
      (one) =>
        (one.address ? contains(one.address, ip) : isFloating(site, ip)) &&
        one.port === port &&
        (word(one.protocol, 'FORWARD_PROTOCOL') || 'tcp') === protocol,
    );
  const outside = site.networks
    .flatMap((network) => network.outsideAddresses ?? [])
    .find((one) => contains(one.address, ip));
  const to = parseIp((forward ?? outside)?.to);
  return to && { to, port: forward?.toPort || port };
}

/** The role of the host that has this address, as far as the cluster knows its addresses. */
function hostAt(site: Site, { ip, network }: End): string | undefined {
  if (!ip) return undefined;
  const forwards = site.networks.some((one) => one.forwards?.some(({ address }) => contains(address, ip)));
  if (contains(family(network, ip)?.gateway, ip) || isFloating(site, ip) || forwards) return 'coordinator';
  const node = site.nodes.find(({ status }) =>
    [status?.address ?? '', ...Object.values(status?.networks ?? {})].some((address) =>
      contains(address.replace(/^(?:\[(.*)\]|([\d.]+)):\d+$/, '$1$2'), ip),
    ),
  );
  return node && word(node.spec?.role, 'NODE_ROLE');
}

function toOwnGateway(network: Network, ip: Ip, { protocol, port }: Service): Verdict {
  const open = ['tcp 53', 'udp 53', 'udp 67', 'udp 547'];
  if (network.spec?.managed?.ntpServers?.some((server) => contains(server, ip))) open.push('udp 123');
  return protocol === 'ping' || open.includes(`${protocol} ${port}`)
    ? yes('The gateway offers this to its own network.')
    : no('A gateway offers only ping, DNS, DHCP, and NTP if it is a time server.');
}

/** Undefined: no host is one of the ends. */
function withHost(site: Site, from: End, to: End, service: Service): Verdict | undefined {
  if (hostAt(site, from)) return unknown("For connections from a host, it depends on the host's own routes.");
  const host = hostAt(site, to);
  if (!host || !to.ip) return undefined;
  if (!from.network?.spec?.managed)
    return unknown('This is an address of a host, and the sender is in no managed network.');
  if (from.network === to.network) return toOwnGateway(from.network, to.ip, service);
  if (from.network.spec.managed.management) {
    const api = `${to.ip.text}:${service.port}`;
    if (
      host !== 'coordinator' ||
      service.protocol !== 'tcp' ||
      !site.nodes.some((node) => node.status?.address === api)
    )
      return no(ONLY_API);
    return rulesInOrder(from.network, 'out').length
      ? unknown("The primary's API is open to it. For other coordinators, its outbound rules apply too.")
      : yes("The coordinators' API is open to a management network.");
  }
  return host === 'coordinator'
    ? no('On coordinators, VMs reach only their own gateway.')
    : unknown("Whether VMs reach a hypervisor depends on the hosts' network devices.");
}

function judge(site: Site, from: End, to: End, service: Service, forwarded = false): Verdict {
  for (const { vm, nic, ip } of [from, to]) {
    if (vm && !isRunning(vm))
      return (vm.status?.phase === 'VM_PHASE_STOPPED' ? no : unknown)(
        `${nameOf(vm)} is ${word(vm.status?.phase, 'VM_PHASE')}.`,
      );
    if (vm && nic?.linkDown) return no(`The link of ${nameOf(vm)} is down.`);
    if (ip && NOT_ROUTED.some((subnet) => contains(subnet, ip))) return unknown(`${ip.text} is not a routed address.`);
  }
  const inner = !forwarded && to.ip && translated(site, to.ip, service);
  if (inner) {
    const { answer, reason } = judge(site, from, atAddress(site, inner.to), { ...service, port: inner.port }, true);
    return {
      answer,
      reason: `It is forwarded to ${inner.to.text}${inner.port === service.port ? '' : `, port ${inner.port}`}. ${reason}`,
    };
  }
  const ofHost = withHost(site, from, to, service);
  if (ofHost) return ofHost;
  if (from.network && from.network === to.network)
    return yes(`Both are in ${title(from.network)}, and no rules apply inside a network.`);
  const [source, target] = [from, to].map(({ network }) => (network?.spec?.managed ? network : undefined));
  if (!source && !target) return unknown('Neither is in a managed network, so your own routers decide.');
  if (!from.ip || !to.ip)
    return unknown(`No address of ${(from.ip ? to : from).label} is known. Type the address instead.`);
  const steps = [
    source && filter(source, 'out', from.ip, to.ip, service),
    target && filter(target, 'in', from.ip, to.ip, service),
    !source &&
      !forwarded &&
      to.ip.bits === 32 &&
      target?.spec?.managed?.nat &&
      unknown(`${title(target)} has NAT, so its subnet is not announced. Use a port forward or an outside address.`),
    !target &&
      yes('Outside, your routers decide. Cluster and storage networks with devices of their own are always closed.'),
  ].flatMap((step) => step || []);
  const first = (answer: Verdict['answer']) => steps.find((step) => step.answer === answer);
  return first('no') ?? first('unknown') ?? yes(steps.map((step) => step.reason).join(' '));
}

/** One verdict for each pair of addresses. `from` and `to` are names of VMs or IP addresses. */
export function canTalk(site: Site, from: string, to: string, service: Service) {
  const [sources, targets] = [endsOf(site, from), endsOf(site, to)];
  const verdicts = targets.flatMap((target) => {
    const possible = sources.filter(({ ip }) => !ip || !target.ip || ip.bits === target.ip.bits);
    // A guest with a NIC in the target's network uses that one.
    const direct = possible.filter(({ network }) => network && network === target.network);
    return (direct.length ? direct : possible).map((source) => ({
      path: `${source.label} to ${target.label}`,
      ...judge(site, source, target, service),
    }));
  });
  if (!verdicts.length) throw new Error('Of one only IPv4 addresses are known, of the other only IPv6 addresses.');
  return verdicts;
}
