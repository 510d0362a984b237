// Joining the changes of two people, and finding the field of a refusal.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Action, Values } from '../../src/actions/action';
import { Conflict, rebase } from '../../src/actions/conflict';
import { initialValues } from '../../src/actions/form';
import { createNetwork } from '../../src/actions/networks';
import { perform } from '../../src/actions/perform';
import { atField } from '../../src/actions/refusal';
import { createProfile, createVm } from '../../src/actions/vm-create';
import { vmSettingActions } from '../../src/actions/vm-settings';
import { ApiError } from '../../src/api/error';
import type { Vm, VmSpec } from '../../src/api/schema';

const vm = (spec: VmSpec, revision = '1'): Vm => ({ meta: { name: 'a', revision }, spec: { vcpus: 1, ...spec } });

test('JSON is joined key by key, and a removed key stays removed', () => {
  const base = initialValues(vmSettingActions(vm({ home: 'hv1', meta: { a: '1', b: '1' } })).json);
  const theirs = vmSettingActions(vm({ vcpus: 2, home: 'hv1', meta: { b: '2', a: '1', c: '2' } })).json;
  const { values, clashes } = rebase(theirs, base, { spec: JSON.stringify({ vcpus: 1, meta: { a: '3', b: '3' } }) });
  assert.deepEqual(JSON.parse(values.spec ?? ''), { vcpus: 2, meta: { a: '3', b: '3', c: '2' } });
  assert.deepEqual(clashes, [{ path: 'spec', key: 'meta.b', theirs: '"2"', mine: '"3"' }]);
});

test('a change between reading and writing is not overwritten', async (context) => {
  const states = [vm({}, '2'), vm({ tags: ['theirs'] }, '3')];
  const revisions: string[] = [];
  context.mock.method(globalThis, 'fetch', async (_: string, { body }: { body?: string }) => {
    if (!body) return new Response(JSON.stringify(states.shift()));
    revisions.push(JSON.parse(body).expectedRevision);
    return new Response('{}', { status: 412 });
  });
  const { edit } = vmSettingActions(vm({}));
  const values = { ...initialValues(edit), 'changedSpec.tags': 'mine' };
  await assert.rejects(perform(edit, { values, progress() {} }), Conflict);
  assert.deepEqual(revisions, ['2']);
});

test('a write that was given up is not repeated', async (context) => {
  const stop = new AbortController();
  const { mock } = context.mock.method(globalThis, 'fetch', async () => {
    stop.abort();
    return new Response('{}', { status: 503 });
  });
  await assert.rejects(perform(createVm(), { values: { name: 'a' }, progress() {}, signal: stop.signal }));
  assert.equal(mock.callCount(), 1);
});

test("a refusal has its field's label, and no path of the API", () => {
  const said = (action: Action, reason: string, detail: string, values: Values = {}) =>
    atField(action, values, new ApiError(400, { details: [{ reason, metadata: { subject: 'vm/a', detail } }] }))
      ?.message;
  const { edit, json } = vmSettingActions(vm({}));
  const gateways = { 'spec.managed.ipv4.gateway': '10.0.0.1', 'spec.managed.ipv6.gateway': 'fd00::1' };
  assert.deepEqual(
    [
      said(edit, 'range', 'spec.memory_mib: must be 16 to 99'),
      said(createProfile, 'range', 'vcpus: too many'),
      said(edit, 'bad-name', 'changed_spec.tags[1]: no name'),
      said(createVm(), 'range', 'spec.disks[1].create_bytes: too large'),
      said(json, 'range', 'spec.boot.kernel: must be set'),
      said(createVm(), 'name-taken', 'it exists', { name: 'a ' }),
      said(createNetwork.managed, 'gateway', 'the gateway, fd00::1, is outside', gateways),
      said(createVm(), 'name-taken', 'it exists', { name: 'b' }),
      said(edit, 'no-node-fits', 'hv1: it lacks memory'),
    ],
    [
      'Memory: must be 16 to 99 (in MiB)',
      'vCPUs: too many',
      'Tags: no name',
      'Disk 2 size: too large',
      'Spec: boot.kernel: must be set',
      'Name: it exists',
      'IPv6 gateway: the gateway, fd00::1, is outside',
      undefined,
      undefined,
    ],
  );
});
