// What lists show of a VM's state.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Observed } from '../../src/api/schema';
import { uptime } from '../../src/model/states';

test('only a running VM has an uptime', (context) => {
  const since = '2026-05-05T12:00:00Z';
  const observed: Observed = { phase: 'VM_PHASE_RUNNING', since };
  context.mock.method(Date, 'now', () => Date.parse(since) + 90_000);
  assert.equal(uptime({ status: { phase: 'VM_PHASE_MIGRATING', observed } }), 90);
  assert.equal(uptime({ status: { phase: 'VM_PHASE_UNKNOWN', observed } }), undefined);
});
