// Where the form puts a new firewall rule, and when it warns.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Action, Values } from '../../src/actions/action';
import { buildCommand, initialValues, withValue } from '../../src/actions/form';
import { firewallActions, firewallRuleActions } from '../../src/actions/rules';
import type { AclRule } from '../../src/api/schema';

const direction = 'ACL_DIRECTION_IN';
const ssh: AclRule = { name: 'ssh', direction, order: 10, protocol: 'ACL_PROTOCOL_TCP', ports: [{ first: 22 }] };
const closed: AclRule = {
  name: 'closed',
  direction,
  order: 20,
  protocol: 'ACL_PROTOCOL_ANY',
  action: 'ACL_ACTION_DROP',
};

const adding = (...acl: AclRule[]): Action => firewallActions({ meta: { name: '1001' }, acl }).add;
const proposed = (...acl: AclRule[]): string | undefined => initialValues(adding(...acl))['rule.order'];
const warning = (form: Action, typed: Values = {}): string =>
  form.warning?.({ ...initialValues(form), ...typed }) || '';

test('a new rule goes before the one that matches everything', () => {
  const form = adding(closed, ssh);
  assert.equal(buildCommand(form, initialValues(form)), 'pvc network acl add 1001 NAME --in --order 15');
  assert.equal(warning(form), '');
  assert.equal(withValue(form, initialValues(form), 'rule.direction', 'out')['rule.order'], '');
  assert.equal(proposed(ssh, { ...closed, order: 1000 }), '20');
  assert.equal(proposed(ssh, { ...closed, order: 11 }), '10');
  assert.equal(proposed({ name: 'raw', direction, order: 10, raw: 'counter drop' }), '5');
});

test('a rule that matches only some traffic hides nothing', () => {
  assert.equal(proposed(ssh, { ...closed, sources: ['10.0.0.0/8'] }), '');
  assert.equal(proposed({ name: 'raw', direction, order: 10, raw: 'tcp dport 25 drop' }), '');
  assert.equal(warning(adding(ssh)), '');
});

test('the form warns of a rule that would never match', () => {
  const form = adding(ssh, closed);
  for (const order of ['', '20', '30'])
    assert.match(warning(form, { 'rule.name': 'https', 'rule.order': order }), /after "closed".*below 20/);
  assert.equal(warning(form, { 'rule.name': 'a', 'rule.order': '20' }), '');
  assert.match(warning(adding({ ...closed, order: 0 })), /Give that rule a higher order/);
});

test('an edited rule is compared with the others, not with itself', () => {
  const editing = (rule: AclRule): Action => firewallRuleActions({ acl: [ssh, closed] }, rule).edit;
  assert.equal(warning(editing(closed), { 'rule.order': '50' }), '');
  assert.match(warning(editing(ssh), { 'rule.order': '50' }), /never match/);
});
