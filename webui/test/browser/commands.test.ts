// Every command and option that a form can show must exist in the real `pvc`.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as access from '../../src/actions/access';
import type { Action } from '../../src/actions/action';
import { exportAudit } from '../../src/actions/audit';
import { rollAuthority } from '../../src/actions/authority';
import { addPlan, planActions } from '../../src/actions/backup-plans';
import { backUp, backupActions, downloadFromBackup } from '../../src/actions/backups';
import * as cluster from '../../src/actions/cluster';
import { buildCommand } from '../../src/actions/form';
import * as networks from '../../src/actions/networks';
import * as nodes from '../../src/actions/nodes';
import { addNotifier, notifierActions } from '../../src/actions/notifiers';
import { addOsd, osdActions } from '../../src/actions/osds';
import { removeProvider, setProvider } from '../../src/actions/provider';
import { addRepository, repositoryActions, restoreCluster } from '../../src/actions/repositories';
import * as rules from '../../src/actions/rules';
import { snapshotActions, takeSnapshot } from '../../src/actions/snapshots';
import * as storage from '../../src/actions/storage';
import { importVm } from '../../src/actions/vm-copy';
import * as create from '../../src/actions/vm-create';
import * as devices from '../../src/actions/vm-devices';
import { vmPowerActions } from '../../src/actions/vm-power';
import { vmSettingActions } from '../../src/actions/vm-settings';
import * as volumes from '../../src/actions/volumes';
import { PROGRAMS, run } from '../support/cluster';
import { assertUnderstood } from '../support/commands';

const object = { meta: { name: 'X' } };
const remove = networks.removeFromNetwork('X');
const repository = (location: string) => ({ ...object, spec: { location }, status: { id: 'X' } });
const repositories = [repository('/mnt/X'), repository('https://X/X')];
const ACTIONS: Action[] = [
  access.accessActions,
  access.userActions(object),
  access.certificateActions({ identity: 'X', serial: 'X' }),
  [access.revokeToken('X'), rollAuthority({})],
  addRepository,
  addNotifier,
  ...(['MAIL', 'JSON', 'HEARTBEAT'] as const).map((kind) =>
    notifierActions({ ...object, spec: { kind: `NOTIFIER_KIND_${kind}` } }),
  ),
  [setProvider({}), removeProvider, exportAudit({ search: 'X', who: 'X', about: 'X', since: 'X', until: 'X' })],
  ...repositories.map(repositoryActions),
  planActions(object, repositories),
  [addPlan(repositories), backUp(['X'], repositories), restoreCluster],
  ...['vm/X', 'volume/X'].map((subject) => backupActions(object, { id: '4f2a91c7', subject })),
  [downloadFromBackup({ repository: 'X', subject: 'vm/X', backup: '4f2a91c7', path: '/X', fileSystem: 'X' }, false)],
  cluster.clusterActions,
  cluster.upgradeActions,
  [cluster.editCluster(), cluster.acknowledge('X'), cluster.cancelTask('X')],
  networks.createNetwork,
  networks.networkActions({ ...object, spec: { managed: {} } }),
  [networks.reserve('X'), networks.editFabric(), networks.addPeer, networks.removePeer('X')],
  [remove.address(), remove.forward(), remove.lease({}), remove.reservation()],
  nodes.nodeActions(object),
  nodes.memberActions('X'),
  nodes.enrollmentActions,
  nodes.newHostActions('X'),
  rules.firewallActions(object),
  rules.firewallRuleActions(object, {}),
  rules.affinityActions(object),
  [rules.createAffinity, addOsd()],
  ...[{ vm: 'X' }, { volume: 'X' }].map((owner) => ({
    take: takeSnapshot(owner),
    ...snapshotActions(owner, { name: 'X' }),
  })),
  storage.storageActions,
  storage.poolActions({ name: 'X', kind: 'ceph' }),
  osdActions({}),
  create.defineVm,
  create.profileActions(object),
  [importVm, nodes.confirmEmpty('X'), create.createProfile, devices.detachDisk('X', { cdrom: true })],
  [devices.changeBus('X', { volume: 'X' })],
  devices.deviceActions('X'),
  devices.nicActions('X', {}),
  vmPowerActions(['X']),
  vmSettingActions(object),
  volumes.createImage,
  volumes.createVolume,
  volumes.volumeActions(object),
].flatMap((group) => Object.values(group));

test('pvc has the commands and options of all forms', async () => {
  await assert.rejects(assertUnderstood('pvc vm list --no-such-option'));
  for (const action of ACTIONS) {
    const values = Object.fromEntries((action.fields ?? []).map((field) => [field.path, field.initial ?? '1']));
    const command = buildCommand(action, values);
    const [, ...words] = /^pvc( [a-z][a-z-]*(?= |$))+/.exec(command)?.[0].split(' ') ?? [];
    const { stdout: help } = await run(`${PROGRAMS}/pvc`, [...words, '--help']);
    assert.doesNotMatch(help, /^Commands:/m, command);
    for (const option of command.match(/--[a-z][\w-]*|(?<=--field )[\w.]+/g) ?? []) {
      assert.ok(help.split(/[\s,]+/).includes(option), `${option} in: ${command}`);
    }
  }
});
