// Which volumes a form deletes, and which it takes.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { vmPowerActions } from '../../src/actions/vm-power';

test('the removal of a VM lists the volumes that go and those that stay', async (context) => {
  const volume = (name: string, usedBy: string, goesWithVm: boolean, image = false) => ({
    meta: { name },
    spec: { sizeBytes: '1024', image },
    usedBy,
    goesWithVm,
  });
  const all = [
    volume('archive', 'web1', false),
    volume('data', 'web1', true),
    volume('iso', 'web1', false, true),
    volume('root', 'db1', true),
  ];
  context.mock.method(globalThis, 'fetch', async () => new Response(JSON.stringify({ volumes: all })));
  const plan = (request: object) => vmPowerActions(['web1']).remove.plan?.(request, { values: {} });
  assert.deepEqual(await plan({}), ['Deleted: data (1 KiB)', 'Kept: archive (1 KiB)', 'Kept: iso (1 KiB)']);
  assert.deepEqual(await plan({ deleteAttachedVolumes: true }), [
    'Deleted: archive (1 KiB)',
    'Deleted: data (1 KiB)',
    'Kept: iso (1 KiB)',
  ]);
});
