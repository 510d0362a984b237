// From the values in a form to the request and the command.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { accessActions } from '../../src/actions/access';
import { editCluster } from '../../src/actions/cluster';
import { buildCommand, buildRequest, initialValues } from '../../src/actions/form';
import { PartialFailure, perform } from '../../src/actions/perform';
import { vmPowerActions } from '../../src/actions/vm-power';
import { createVolume } from '../../src/actions/volumes';

test('only changed settings are sent', () => {
  const action = editCluster({ name: 'old', migrationsPerNode: 2, floatingAddress: '10.0.0.9/24' });
  const values = { ...initialValues(action), name: ' our lab ', floatingAddress: '' };
  assert.deepEqual(buildRequest(action, values), { name: 'our lab', floatingAddress: '' });
  assert.equal(buildCommand(action, values), "pvc cluster set --name 'our lab' --floating-address none");
});

test('an error names its field', () => {
  assert.throws(() => buildRequest(createVolume.blank, { 'spec.sizeBytes': 'big' }), /Size: expected a size/);
});

test('a password is sent as typed, and is not in the command', () => {
  const values = { name: 'ada', role: 'admin', password: ' two words ' };
  assert.deepEqual(buildRequest(accessActions.addUser, values), { ...values, role: 'ROLE_ADMIN' });
  assert.equal(buildCommand(accessActions.addUser, values), 'pvc user add ada --role admin');
});

test('an action for many VMs goes on after a refusal, and repeats a write with the same key', async (context) => {
  const keys: (string | null)[] = [];
  context.mock.method(globalThis, 'fetch', async (url: string, { headers }: { headers: Headers }) => {
    if (url.includes('/d:') && keys.push(headers.get('Idempotency-Key')) === 1) throw new TypeError('connection lost');
    return new Response('{}', { status: url.includes('/a:') ? 409 : 200 });
  });
  const error = await perform(vmPowerActions([...'abcd']).start, { values: {}, progress() {} }).catch(
    (thrown) => thrown,
  );
  assert.ok(error instanceof PartialFailure);
  assert.deepEqual([...error.errors.keys()], ['a']);
  assert.ok(keys[0]);
  assert.deepEqual(keys, [keys[0], keys[0]]);
});
