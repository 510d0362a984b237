// "Can they talk?". The large tests compare it with real packets.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { AclRule, Network, Nic, Vm } from '../../src/api/schema';
import { contains, parseIp } from '../../src/model/ip';
import { canTalk } from '../../src/model/reach';

const network = (number: number, acl: AclRule[] = []): Network => ({
  meta: { name: `${number}` },
  acl,
  outsideAddresses: [{ address: `192.0.2.${number}`, to: `10.${number}.0.5` }],
  spec: {
    managed: {
      nat: number === 1,
      ipv4: { subnet: `10.${number}.0.0/24`, gateway: number < 3 ? `10.${number}.0.1` : '' },
      ipv6: { subnet: `fd0${number}::/64`, gateway: `fd0${number}::1` },
    },
  },
});
const vm = (name: string, ...nics: Nic[]): Vm => ({
  meta: { name },
  spec: { nics },
  status: { phase: 'VM_PHASE_RUNNING' },
});
const nic = (number: number, host = 5) => ({
  network: `${number}`,
  addresses: [`10.${number}.0.${host}`, `fd0${number}::${host}`],
});
const vms = [
  vm('a', nic(1)),
  vm('b', nic(2)),
  vm('both', nic(1, 6), nic(2, 6)),
  vm('new', { network: '1' }),
  vm('cut', { ...nic(1, 7), linkDown: true }),
];

/** `rules` are the inbound rules of network 2. */
function ping(from: string, to: string, ...rules: AclRule[]) {
  const acl = rules.map((rule): AclRule => ({ direction: 'ACL_DIRECTION_IN', action: 'ACL_ACTION_DROP', ...rule }));
  const site = {
    vms,
    nodes: [],
    networks: [network(1), network(2, acl), network(3)],
    addresses: ([one]: Nic[]) => one?.addresses ?? [],
  };
  return canTalk(site, from, to, { protocol: 'ping', port: 0 })
    .map((verdict) => verdict.answer)
    .join();
}

test('addresses and subnets', () => {
  for (const text of ['', 'db', '1.2.3', '1.2.3.256', '1::2::3', '1:2:3:4::5:6:7:8', ':1', '12345::'])
    assert.equal(parseIp(text), undefined, text);
  const ip = parseIp('2001:DB8::1:0') ?? assert.fail();
  assert.deepEqual(
    ['::/0', '2001:db8:0:0:0:0:1:0', '2001:db8::/111', '2001:db8::/112', '0.0.0.0/0'].map((subnet) =>
      contains(subnet, ip),
    ),
    [true, true, true, false, false],
  );
});

test('each family has its own answer', () => {
  assert.equal(ping('a', 'b', { protocol: 'ACL_PROTOCOL_ICMP' }), 'no,yes');
  assert.equal(ping('a', 'b', { sources: ['::/0'] }), 'yes,no');
});

test('rules count by order and name, and a raw rule is not guessed', () => {
  const accept = { name: 'r10', order: 5, action: 'ACL_ACTION_ACCEPT' } as const;
  assert.equal(ping('a', '10.2.0.5', { name: 'r9', order: 5 }, accept), 'yes');
  assert.equal(ping('a', '10.2.0.5', accept, { raw: 'drop', order: 4 }), 'unknown');
  assert.equal(ping('a', '10.2.0.5', accept, { raw: 'drop', order: 6 }), 'yes');
});

test('paths to and from a closed network', () => {
  for (const [from = '', to = '', expected] of [
    ['b', '10.1.0.5', 'yes'],
    ['both', '10.2.0.5', 'yes'],
    ['b', '192.0.2.2', 'yes'],
    ['203.0.113.1', '192.0.2.1', 'yes'],
    ['203.0.113.1', '192.0.2.2', 'no'],
    ['a', '10.3.0.5', 'no'],
    ['cut', '10.1.0.5', 'no'],
    ['203.0.113.1', 'a', 'unknown'],
    ['new', '10.2.0.5', 'unknown'],
  ])
    assert.equal(ping(from, to, { name: 'closed' }), expected, `${from} to ${to}`);
});
