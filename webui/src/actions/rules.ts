// Actions for firewall rules and affinity rules.
import { call } from '../api/call';
import type { AclDirection, AclRule, Network, PortRange, Rule } from '../api/schema';
import { catchAllOf, comesAfter, orderBeforeCatchAll } from '../model/firewall';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Values } from './action';
import { editing } from './conflict';
import {
  ARGUMENT,
  advanced,
  enumeration,
  integer,
  items,
  json,
  list,
  NO_FLAG,
  named,
  type Options,
  required,
  text,
} from './field';

export const showPorts = (ports: PortRange[] = []) =>
  ports.map(({ first, last }) => (last && last !== first ? `${first}-${last}` : first)).join(',');

function parsePort(typed: string): PortRange {
  const [, first, last] = /^(\d+)(?:-(\d+))?$/.exec(typed) ?? [];
  if (!first) throw new Error('expected ports such as 22,8000-8080');
  return { first: Number(first), last: Number(last ?? 0) };
}

const asOption = (value: string) => (value ? [`--${value}`] : []);
const subnets = { hint: 'Addresses or subnets. Empty: any.' };

const direction = enumeration('ACL_DIRECTION', 'in out')('rule.direction', 'Direction', asOption, {
  ...required,
  initial: 'in',
  hint: 'in: to the VMs. out: from the VMs.',
});
const directionOf = (values: Values) => direction.parse(values[direction.path] ?? '') as AclDirection;

const order = integer('rule.order', 'Order', '--order', {
  zeroIsUnset: false,
  refusals: /^acl-order$/,
  hint: 'Lower numbers are checked first.',
});

const firewallFields = (orderOptions: Options) => [
  direction,
  enumeration('ACL_ACTION', 'accept drop reject')('rule.action', 'Action', asOption),
  enumeration('ACL_PROTOCOL', 'any tcp udp sctp icmp icmpv6')('rule.protocol', 'Protocol', '--protocol', {
    cleared: 'any',
  }),
  list('rule.sources', 'From', '--from', subnets),
  list('rule.destinations', 'To', '--to', subnets),
  list('rule.ports', 'Ports', '--port', {
    parse: (typed) => items(typed).map(parsePort),
    show: showPorts,
    hint: 'Such as 22,8000-8080.',
    refusals: /^acl-ports$/,
  }),
  { ...order, ...orderOptions },
  text('rule.description', 'Description', '--description', { cleared: '', refusals: /^acl-description$/ }),
  text('rule.raw', 'nftables statement instead', '--raw', { ...advanced, refusals: /^acl-raw$/ }),
];

/** `others` are the network's rules without the one in the form. */
function unreachableWarning(others: AclRule[], values: Values, name?: string): string | undefined {
  const catchAll = catchAllOf(others, directionOf(values));
  const typed = values[order.path]?.trim();
  if (!catchAll || !comesAfter({ name, order: typed ? Number(typed) : undefined }, catchAll)) return undefined;
  const advice = catchAll.order ? `Use an order below ${catchAll.order}.` : `Give that rule a higher order first.`;
  return `This rule would never match: it comes after "${catchAll.name}", which matches everything. ${advice}`;
}

export function firewallActions(object: Network) {
  const network = nameOf(object);
  const rules = object.acl ?? [];
  const propose = (values: Values): string => String(orderBeforeCatchAll(rules, directionOf(values)) ?? '');
  return {
    add: action('Add rule', 'AddAclRule', { network }, pvc`network acl add ${network}`, {
      fields: [
        { ...named('rule.name'), refusals: /^acl-rule-once$/ },
        ...firewallFields({ propose, hint: `${order.hint} Empty: last.` }),
      ],
      warning: (values) => unreachableWarning(rules, values, values['rule.name']?.trim()),
    }),
    replace: editing(
      object,
      () => call('GetNetwork', { name: network }),
      ({ meta, acl = [] }) =>
        action(
          'Edit all as JSON',
          'ReplaceAcl',
          { network, rules: acl, expectedRevision: meta?.revision },
          pvc`network acl load ${network} rules.json`,
          { fields: [json('rules', 'Rules', NO_FLAG)] },
        ),
    ),
  };
}

async function presentRule(network?: string, name?: string) {
  const { meta, acl } = await call('GetNetwork', { name: network });
  const rule = acl?.find((one) => one.name === name);
  if (!rule) throw new Error(`Somebody has removed the rule ${name} meanwhile.`);
  return { meta, rule };
}

export const firewallRuleActions = ({ meta, acl = [] }: Network, rule: AclRule) => ({
  edit: editing(
    { meta, rule },
    () => presentRule(meta?.name, rule.name),
    ({ meta, rule }) =>
      action(
        'Edit rule',
        'UpdateAclRule',
        { network: meta?.name, rule, expectedRevision: meta?.revision },
        pvc`network acl modify ${meta?.name} ${rule.name}`,
        {
          fields: firewallFields(required),
          warning: (values) =>
            unreachableWarning(
              acl.filter((other) => other.name !== rule.name),
              values,
              rule.name,
            ),
        },
      ),
  ),
  remove: action(
    'Remove',
    'RemoveAclRule',
    { network: meta?.name, rule: rule.name },
    pvc`network acl remove ${meta?.name} ${rule.name}`,
    { confirm: `The firewall rule ${rule.name} is removed.` },
  ),
});

const strength = enumeration('RULE_STRENGTH', 'must should');
const strengthHint = { ...required, hint: 'must: a VM waits rather than breaks the rule.' };
const MEMBERS = [
  list('spec.vms', 'VMs', (typed) => items(typed).flatMap((vm) => ['--vm', vm])),
  text('spec.tag', 'Or all VMs with this tag', (tag) => (tag ? ['--tag', tag] : [])),
  list('spec.nodes', 'Nodes', '--node', { hint: 'Only for on-nodes and not-on-nodes.' }),
];

export const createAffinity = action(
  'Create rule',
  'CreateRule',
  { spec: { strength: 'RULE_STRENGTH_MUST' } },
  pvc`affinity add`,
  {
    fields: [
      named('name'),
      enumeration('RULE_KIND', 'apart together on-nodes not-on-nodes')('spec.kind', 'Kind', ARGUMENT, {
        ...required,
        initial: 'apart',
      }),
      ...MEMBERS,
      strength('spec.strength', 'Strength', asOption, strengthHint),
    ],
  },
);

export function affinityActions(rule: Rule) {
  const name = nameOf(rule);
  return {
    edit: editing(
      rule,
      () => call('GetRule', { name }),
      ({ spec, meta }) =>
        action(
          'Edit rule',
          'UpdateRule',
          { name, spec, expectedRevision: meta?.revision },
          pvc`affinity modify ${name}`,
          { fields: [...MEMBERS, strength('spec.strength', 'Strength', asOption, strengthHint)] },
        ),
    ),
    remove: action('Remove', 'DeleteRule', { name }, pvc`affinity remove ${name}`, {
      confirm: `The rule ${name} is removed. No VM moves.`,
    }),
  };
}
