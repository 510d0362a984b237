// From the values in a form to the request and the command.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { accessActions } from '../../src/actions/access';
import { addPlan, planActions } from '../../src/actions/backup-plans';
import { editCluster } from '../../src/actions/cluster';
import { buildCommand, buildRequest, initialValues, withValue } from '../../src/actions/form';
import { withUids } from '../../src/actions/namesakes';
import { editFabric } from '../../src/actions/networks';
import { nodeActions } from '../../src/actions/nodes';
import { addOsd, osdActions } from '../../src/actions/osds';
import { PartialFailure, perform } from '../../src/actions/perform';
import { addRepository } from '../../src/actions/repositories';
import { poolActions, storageActions } from '../../src/actions/storage';
import { nicActions } from '../../src/actions/vm-devices';
import { vmPowerActions } from '../../src/actions/vm-power';
import { createVolume, volumeActions } from '../../src/actions/volumes';
import type { Bmc } from '../../src/api/schema';
import { draftKey } from '../../src/state/drafts';
import { vms, volumes } from '../../src/state/store';

test('only changed settings are sent', () => {
  const action = editCluster({ name: 'old', migrationsPerNode: 2, floatingAddress: '10.0.0.9/24' });
  const values = { ...initialValues(action), name: ' our lab ', floatingAddress: '' };
  assert.deepEqual(buildRequest(action, values), { name: 'our lab', floatingAddress: '' });
  assert.equal(buildCommand(action, values), "pvc cluster set --name 'our lab' --floating-address none");
});

test("without its last forwarder, the fabric uses the hosts' resolvers if the form says so", () => {
  const action = editFabric({ forwarders: ['192.0.2.53'] });
  const sent = (addresses: string, hostResolvers: string) => {
    const values = { ...initialValues(action), 'forwarders.addresses': addresses, hostResolvers };
    return [buildRequest(action, values), buildCommand(action, values).replace('pvc network fabric set', '')];
  };
  assert.deepEqual(sent('', 'true'), [{ forwarders: { addresses: [] }, hostResolvers: true }, ' --forwarder host']);
  assert.deepEqual(sent('', ''), [{ forwarders: { addresses: [] }, hostResolvers: false }, ' --forwarder none']);
  assert.equal(sent('192.0.2.54, 192.0.2.55', '')[1], ' --forwarder 192.0.2.54 --forwarder 192.0.2.55');
  assert.deepEqual(sent('192.0.2.53', 'true'), [{}, '']);
});

test('a pool with fewer replicas keeps the minimum that the form shows', () => {
  const action = poolActions({ name: 'vms', kind: 'ceph', copies: 3, leastCopies: 2 }).edit;
  const values = { ...initialValues(action), copies: '2' };
  assert.deepEqual(buildRequest(action, values), { name: 'vms', copies: 2, leastCopies: 2 });
  assert.equal(buildCommand(action, values), 'pvc storage pool modify vms --replicas 2 --least 2');
  assert.equal(
    buildCommand(storageActions.addCephPool, { name: 'vms', copies: '2' }),
    'pvc storage pool add vms --replicas 2',
  );
});

test('a setting that has no empty value is required', () => {
  const { fields = [] } = editCluster({ admission: 'ADMISSION_WARN', migrationsPerNode: 2, hangTimeoutSeconds: 60 });
  assert.deepEqual(
    fields.filter((field) => field.required).map((field) => field.path),
    ['admission', 'migrationsPerNode'],
  );
});

test('an error names its field', () => {
  assert.throws(() => buildRequest(createVolume.blank, { 'spec.sizeBytes': 'big' }), /Size: expected a size/);
});

test('a password is sent as typed, and is not in the command', () => {
  const values = { name: 'ada', role: 'admin', password: ' two words ' };
  assert.deepEqual(buildRequest(accessActions.addUser, values), { ...values, role: 'ROLE_ADMIN' });
  assert.equal(buildCommand(accessActions.addUser, values), 'pvc user add ada --role admin');
});

test('the keys of a repository are not in the command', () => {
  const values = { name: 'far', 'credentials.accessKey': 'pvc', 'credentials.secretKey': 'hush', key: 'hush' };
  assert.equal(
    buildCommand(addRepository.s3, values),
    'pvc backup repository add far --access-key pvc --key-file key.txt',
  );
});

test('the command for a new plan covers the same volumes as its request', () => {
  const command = (tags: string, volumes: string) =>
    buildCommand(addPlan([]), { name: 'p', 'spec.tags': tags, 'spec.volumes': volumes }).split(' p')[2];
  assert.deepEqual(
    [command('', 'true'), command('', ''), command('db', 'true'), command('db', '')],
    ['', ' --volumes false', ' --volumes true --tag db', ' --tag db'],
  );
});

test('a changed plan keeps its other settings', () => {
  const spec = { at: '03:00', keep: '3', tags: ['db'], testDays: 7, testCriteria: { command: ['sh', '-c', 'a b'] } };
  const { edit } = planActions({ meta: { name: 'p', revision: '5' }, spec }, []);
  const values = { ...initialValues(edit), 'spec.tags': '', 'spec.testDays': '' };
  assert.deepEqual(buildRequest(edit, values), {
    name: 'p',
    expectedRevision: '5',
    spec: { ...spec, tags: [], testDays: 0 },
  });
  assert.equal(buildCommand(edit, values), 'pvc backup plan modify p --all --test never');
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

test('a removal spares an object that has got the name since the dialog was opened', async (context) => {
  const deleted: (string | undefined)[] = [];
  context.mock.method(globalThis, 'fetch', async (url: string, { method }: { method?: string }) => {
    const name = /\/(kept|replaced)\b/.exec(url)?.[1];
    if (method === 'DELETE') deleted.push(name);
    return Response.json({ meta: { uid: name === 'kept' ? 'old' : 'new' } });
  });
  for (const objects of [vms, volumes]) {
    for (const name of ['kept', 'replaced']) objects.apply({ meta: { name, uid: 'old' } }, false);
    objects.publish();
  }
  const input = { values: {}, progress() {} };
  await assert.rejects(perform(withUids(vmPowerActions(['kept', 'replaced']).remove), input), PartialFailure);
  await assert.rejects(perform(withUids(volumeActions({ meta: { name: 'replaced' } }).remove), input), /was replaced/);
  assert.deepEqual(deleted, ['kept']);
});

test("the draft for one disk is not another disk's, and that of an edit outlasts a revision", () => {
  const keys = [addOsd(), addOsd('hv1', '/dev/sdb'), addOsd('hv2', '/dev/sdb')].map(draftKey);
  assert.equal(new Set(keys).size, keys.length);
  const editKey = (revision: string) => draftKey(planActions({ meta: { name: 'p', revision } }, []).edit);
  assert.equal(editKey('1'), editKey('2'));
});

test('a disk is overwritten only in the boot whose disks were shown first', async (context) => {
  const sent: string[] = [];
  let boots = 0;
  context.mock.method(globalThis, 'fetch', async (_: string, { body }: { body?: string }) => {
    if (body) sent.push(JSON.parse(body).bootId);
    return Response.json(body ? {} : { bootId: `boot ${++boots}` });
  });
  const values = { node: 'hv1', device: '/dev/sdb', overwrite: 'true' };
  const additions = [addOsd(), addOsd('hv1', '/dev/sdb', 'of the table'), addOsd('hv2', '/dev/sdb', 'of hv2')];
  for (const form of [...additions, osdActions({ id: 3, node: 'hv1' }).replace]) {
    const device = form.fields?.find((field) => field.path === 'device');
    await device?.suggestions?.(values);
    await device?.suggestions?.(values);
    await perform(form, { values, progress() {} });
  }
  assert.deepEqual(sent, ['boot 1', 'of the table', 'boot 5', 'boot 7']);
});

test("a NIC's new limit keeps its peak and its burst", () => {
  const { edit } = nicActions('a', { mac: 'm', rateIn: { averageKbit: 1000, peakKbit: 5000, burstKib: 64 } });
  const path = edit.fields?.find((field) => field.label.startsWith('Inbound'))?.path ?? '';
  for (const [typed, rateIn, option] of [
    ['2000', { averageKbit: 2000, peakKbit: 5000, burstKib: 64 }, '2000K/5000K/64K'],
    ['9000', { averageKbit: 9000, peakKbit: 9000, burstKib: 64 }, '9000K/9000K/64K'],
    ['0', {}, 'none'],
    ['', {}, 'none'],
  ] as const) {
    const values = { ...initialValues(edit), [path]: typed };
    const changeNics = [{ mac: 'm', addresses: undefined, setAddresses: true, rateIn }];
    assert.deepEqual(buildRequest(edit, values), { name: 'a', changeNics });
    assert.equal(buildCommand(edit, values), `pvc vm network modify a m --rate-in ${option}`);
  }
});

test("a BMC's new password keeps its settings, and another BMC is not trusted", () => {
  const kept: Bmc = { user: 'pvc', adapter: 'BMC_ADAPTER_REDFISH', answerTimeoutSeconds: 90, powerTimeoutSeconds: 120 };
  const bmc = { ...kept, address: 'https://bmc.test:443', system: '/redfish/v1/Systems/2', trusted: true };
  const { setBmc } = nodeActions({ meta: { name: 'hv1' }, spec: { bmc } });
  const values = { ...initialValues(setBmc), password: 'new' };
  const request = { ...kept, name: 'hv1', password: 'new' };
  assert.deepEqual(buildRequest(setBmc, values), { ...request, address: bmc.address + bmc.system, trustWiring: true });
  const address = 'https://other.test';
  assert.deepEqual(buildRequest(setBmc, withValue(setBmc, values, 'address', address)), { ...request, address });
});

test("the form for a pool's nodes begins with those that it has", () => {
  const { edit } = poolActions({ name: 'fast', kind: 'lvm-thin', nodes: ['hv1', 'hv2'] });
  assert.deepEqual(buildRequest(edit, initialValues(edit)), { name: 'fast', nodes: ['hv1', 'hv2'] });
});
