// Finding node failures in events, and describing them.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Vm } from '../../src/api/schema';
import { findFailures, outcome } from '../../src/model/failures';

const at = (second: number) => new Date(second * 1000).toISOString();
const events = (...all: [number, string, string][]) =>
  all.map(([second, subject, text]) => ({ time: at(second), subject, text })).reverse();

test('a recovery ends when the VM first runs again', () => {
  const failures = findFailures(
    events(
      [1, 'node/hv2', 'it fell silent'],
      [2, 'node/hv2', 'its fence began'],
      [3, 'vm/a', 'it is placed on hv1, after hv2, which was fenced'],
      [3, 'node/hv2', 'it is fenced, proven by power (pvc)'],
      [5, 'vm/a', 'it runs on hv1'],
      [9, 'vm/a', 'it runs on hv1'],
    ),
  );
  assert.deepEqual(failures, [
    {
      node: 'hv2',
      time: at(1),
      fenceBegan: at(2),
      fenced: at(3),
      recoveries: [{ vm: 'a', to: 'hv1', running: at(5) }],
    },
  ]);
});

test('a cancelled fence is no failure', () => {
  assert.deepEqual(
    findFailures(
      events([1, 'node/hv2', 'its fence began'], [2, 'node/hv2', 'its fence was cancelled: it is reachable']),
    ),
    [],
  );
});

test('the outcome counts the VMs that run', () => {
  const running: Vm = { status: { phase: 'VM_PHASE_RUNNING' } };
  assert.equal(outcome([running, running, {}]), '2 of its 3 VMs are running on other nodes.');
  assert.equal(outcome([{}, {}]), 'Its 2 VMs are not recovered yet.');
});
