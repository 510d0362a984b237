// Actions for storage pools and Ceph.
import { call } from '../api/call';
import type { Storage, StoragePool } from '../api/schema';
import { pvc } from '../text/shell';
import { action } from './action';
import { editing } from './conflict';
import { ARGUMENT, enumeration, integer, list, NO_FLAG, named, oneOf, required, secret, size, text } from './field';

const CEPH_POOL = [
  integer('copies', 'Replicas', '--replicas'),
  integer('leastCopies', 'Minimum replicas', '--least', { sentWith: 'copies' }),
  size('quotaBytes', 'Quota', '--quota', { empty: '0' }),
];
const flag = text('flag', 'Flag', ARGUMENT, {
  ...required,
  ...oneOf('noout noin nobackfill norebalance norecover noscrub nodeep-scrub'),
});
const nodesOption = (typed: string) => ['--nodes', typed];
const warningsOf = ({ warnings = [] }: Storage) => warnings.map((warning) => `Warning: ${warning}`).join('\n');

export const storageActions = {
  addPool: action('Add pool', 'CreateStoragePool', {}, pvc`storage pool add`, {
    fields: [
      named('name'),
      enumeration('POOL_KIND', 'directory local-directory lvm-thin')('spec.kind', 'Kind', (kind) => [`--${kind}`], {
        ...required,
        initial: 'directory',
        hint: 'directory: shared by all hosts.',
      }),
      text('spec.path', 'Path', ARGUMENT, { ...required, hint: 'A directory, or GROUP/THINPOOL. It must exist.' }),
      list('spec.nodes', 'Only on these nodes', nodesOption),
    ],
  }),
  addCephPool: action('Add Ceph pool', 'CreateStoragePool', {}, pvc`storage pool add`, {
    fields: [named('name'), ...CEPH_POOL, text('deviceClass', 'Device class', '--class')],
    result: warningsOf,
  }),
  init: action('Set up Ceph', 'InitCeph', {}, pvc`storage ceph init`, {
    confirm: 'Each coordinator gets a Ceph monitor and a manager. Afterwards, add OSDs and a pool.',
  }),
  connect: action('Connect existing Ceph', 'ConnectCeph', {}, pvc`storage ceph connect --key-file ceph.key`, {
    fields: [
      list('monitors', 'Monitors', '--monitor', required),
      text('user', 'User', '--user', { ...required, initial: 'pvc' }),
      secret('key', 'Key', NO_FLAG),
    ],
  }),
  disconnect: action('Disconnect Ceph', 'DisconnectCeph', {}, pvc`storage ceph disconnect`, {
    confirm: 'The cluster no longer uses this Ceph cluster.',
  }),
  setFlag: action('Set OSD flag', 'SetOsdFlag', { on: true }, pvc`storage osd set`, { fields: [flag] }),
  clearFlag: action('Clear OSD flag', 'SetOsdFlag', {}, pvc`storage osd unset`, { fields: [flag] }),
};

const presentPool = async (name?: string) =>
  (await call('GetStorage', {})).pools?.find((one) => one.name === name) ?? {};

export const poolActions = ({ name, kind, ...pool }: StoragePool) => ({
  edit: editing<StoragePool>(
    pool,
    () => presentPool(name),
    ({ copies, leastCopies, quotaBytes, nodes = [] }) =>
      action('Edit pool', 'UpdateStoragePool', { name }, pvc`storage pool modify ${name}`, {
        current: { copies, leastCopies, quotaBytes },
        fields:
          kind === 'ceph'
            ? CEPH_POOL
            : [list('nodes', 'Nodes that have the pool', nodesOption, { ...required, initial: nodes.join() })],
        result: warningsOf,
      }),
  ),
  remove: action('Remove', 'DeleteStoragePool', { name }, pvc`storage pool remove ${name}`, {
    confirm: `The pool ${name} is removed. It must be empty.`,
    typed: name,
  }),
});
