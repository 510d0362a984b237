// Proposed values, and the remaining time of transfers.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { initialValues, withValue } from '../../src/actions/form';
import { createNetwork, networkActions } from '../../src/actions/networks';
import { Pace } from '../../src/model/pace';
import { addressPlan, freeSubnet } from '../../src/model/proposals';

test('a proposed subnet overlaps nothing', () => {
  assert.equal(freeSubnet(['10.1.0.128/25', '10.2.0.9', 'fd00::/64', undefined]), '10.3.0.0/24');
  assert.equal(freeSubnet(['10.9.9.9/8']), '192.168.1.0/24');
  assert.deepEqual(addressPlan('10.0.0.8/29'), { gateway: '10.0.0.9', dhcp: '10.0.0.10-10.0.0.14' });
  for (const subnet of ['10.0.0.0/', '10.0.0.0/33', 'fd00::/64']) assert.equal(addressPlan(subnet).gateway, '');
});

test('proposed values follow, and typed ones stay', () => {
  const form = createNetwork.managed;
  const [subnet, gateway, dhcp] = ['spec.managed.ipv4.subnet', 'spec.managed.ipv4.gateway', 'spec.managed.ipv4.dhcp'];
  assert.ok(!form.warning?.(initialValues(form)));
  const values = withValue(form, withValue(form, initialValues(form), dhcp, ''), subnet, '10.5.0.0/24');
  assert.deepEqual([values[gateway], values[dhcp]], ['10.5.0.1', '']);
  assert.match(String(form.warning?.(values)), /DHCP range/);
});

test('a change of a network warns if it would cut off its VMs', () => {
  const spec = { managed: { ipv4: { subnet: '10.1.0.0/24', gateway: '10.1.0.1' } } };
  const form = networkActions({ spec, users: ['web1'] }).edit;
  const warning = (part: string, typed: string) =>
    form.warning?.({ ...initialValues(form), [`spec.managed.${part}`]: typed }) || '';
  assert.equal(warning('domain', 'lan.test'), '');
  assert.match(warning('ipv4.gateway', '10.1.0.2'), /can't be reached/);
});

test('the remaining time follows the recent speed', () => {
  const pace = new Pace();
  const left = (done: number, second: number) => pace.secondsLeft({ done, total: 1000 }, second * 1000);
  assert.deepEqual([left(0, 0), left(500, 5)], [undefined, 5]);
  for (let second = 6; second < 100; second++) left(500 + second, second);
  assert.equal(left(600, 100), 400);
  assert.equal(left(10, 101), undefined);
});
