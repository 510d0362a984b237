// Finding node failures in events, and describing them.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Event, Vm } from '../../src/api/schema';
import { findFailures, outcome } from '../../src/model/failures';

const at = (second: number) => new Date(second * 1000).toISOString();
const events = (...all: [number, string, Event['incident'], Event?][]) =>
  all.map(([second, subject, incident, more]) => ({ time: at(second), subject, incident, ...more })).reverse();

test('a recovery ends when the VM first runs again', () => {
  const failures = findFailures(
    events(
      [1, 'node/hv2', 'INCIDENT_UNREACHABLE'],
      [2, 'node/hv2', 'INCIDENT_FENCE_BEGAN'],
      [3, 'vm/a', 'INCIDENT_RECOVERED', { fromNode: 'hv2', toNode: 'hv1' }],
      [3, 'node/hv2', 'INCIDENT_FENCED'],
      [5, 'vm/a', 'INCIDENT_RUNNING'],
      [9, 'vm/a', 'INCIDENT_RUNNING'],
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
    findFailures(events([1, 'node/hv2', 'INCIDENT_FENCE_BEGAN'], [2, 'node/hv2', 'INCIDENT_FENCE_CANCELLED'])),
    [],
  );
});

test('the outcome counts the VMs that run', () => {
  const running: Vm = { status: { phase: 'VM_PHASE_RUNNING' } };
  assert.equal(outcome([running, running, {}]), '2 of its 3 VMs are running on other nodes.');
  assert.equal(outcome([{}, {}]), 'Its 2 VMs are not recovered yet.');
});
