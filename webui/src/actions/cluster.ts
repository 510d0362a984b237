// Actions for the whole cluster: settings, recovery, upgrades, faults and tasks.

import { call } from '../api/call';
import type { ClusterSpec } from '../api/schema';
import { downloadBackup, restoreBackup } from '../files/backup';
import { count, word } from '../text/format';
import { pvc } from '../text/shell';
import { action } from './action';
import { editing } from './conflict';
import { ARGUMENT, check, enumeration, file, integer, list, onOff, text, time } from './field';

const presentSettings = async () => (await call('GetClusterStatus', {})).settings ?? {};

export const editCluster = (settings: ClusterSpec = {}) =>
  editing(settings, presentSettings, (current) =>
    action('Edit settings', 'UpdateCluster', {}, pvc`cluster set`, {
      current,
      // The API can't unset a setting that has no empty value, so it is required once it is set.
      fields: [
        text('name', 'Name', '--name', { cleared: '' }),
        text('webAddress', 'Web address', '--web-address', { cleared: '' }),
        enumeration('ADMISSION', 'off warn refuse')('admission', 'Admission control', '--admission', {
          hint: 'For starts that leave no capacity for the failure of a node.',
          required: Boolean(word(current.admission, 'ADMISSION')),
        }),
        enumeration('BALANCE', 'manual automatic')('balance', 'Balancing', '--balance', {
          required: Boolean(word(current.balance, 'BALANCE')),
        }),
        integer('migrationsPerNode', 'Migrations per node', '--migrations-per-node', {
          required: Boolean(current.migrationsPerNode),
        }),
        integer('migrationBandwidthMib', 'Bandwidth per migration', '--migration-bandwidth', {
          hint: 'In MiB per second.',
          empty: 0,
        }),
        text('migrationNetwork', 'Migration network', '--migration-network', { hint: 'Such as 10.0.20.0/24.' }),
        text('storageNetwork', 'Storage network', '--storage-network', { hint: 'Ceph moves there host by host.' }),
        time('fenceDelaySeconds', 'Fence delay', '--fence-delay', {
          hint: 'How long a host must be unreachable before it is powered off or blocked.',
          required: Boolean(current.fenceDelaySeconds),
        }),
        time('hangTimeoutSeconds', 'Hang timeout', '--hang-timeout', {
          hint: 'How long a VM may be blocked before it is restarted where it can run. Empty: never.',
          empty: 0,
          cleared: 'never',
        }),
        time('replaceVoterAfterSeconds', 'Replace a failed voter after', '--replace-voter-after', {
          empty: 0,
          cleared: 'never',
        }),
        text('floatingAddress', 'Floating address', '--floating-address', { hint: 'Such as 10.0.0.9/24.' }),
        text('floatingDevice', 'Interface for the floating address', '--floating-device'),
        check('strictRoles', 'Strict roles', onOff('--strict-roles'), {
          hint: "Viewers get no console logs and no user-data. Only admins attach VMs to the hosts' networks.",
        }),
      ],
    }),
  );

export const clusterActions = {
  balance: action('Balance VMs', 'BalanceCluster', {}, pvc`cluster balance --apply`, {
    confirm: 'VMs move to satisfy affinity rules and to even out memory use.',
    preview: async () =>
      ((await call('PlanBalance', {})).steps ?? []).map(
        ({ vm, from, to, gain }) => `${vm} moves from ${from} to ${to}: ${gain}`,
      ),
  }),
  disarm: action('Disable recovery', 'DisarmRecovery', {}, pvc`cluster disarm`, {
    confirm: 'If a node fails, it is not fenced and its VMs stay off.',
    fields: [text('reason', 'Reason', '--reason')],
  }),
  arm: action('Enable recovery', 'ArmRecovery', {}, pvc`cluster arm`, {
    confirm: 'Nodes that have failed meanwhile are fenced now.',
  }),
  releaseBrake: action('Fence these nodes', 'ReleaseBrake', {}, pvc`cluster release-brake`, {
    confirm: 'The unreachable nodes are powered off, and their VMs start on other nodes.',
    typed: 'fence',
  }),
  shutDown: action('Shut down cluster', 'ShutDownCluster', {}, pvc`cluster shutdown`, {
    confirm: 'All VMs shut down, and all hosts power off. They must be powered on by hand or by their BMCs.',
    typed: 'shutdown',
  }),
  backup: action('Download backup', 'BackupCluster', {}, pvc`cluster backup pvc.backup`, { run: downloadBackup }),
  restore: action('Restore backup', 'RestoreCluster', {}, pvc`cluster restore`, {
    confirm:
      'This cluster must be new and empty. Power the old one off first. If the restore is interrupted, repeat it with the same file.',
    fields: [file('_file', 'File', ARGUMENT)],
    typed: 'restore',
    run: (_, context) => restoreBackup(context),
    result: ({ vms = 0, volumes = 0, clusterId, revision }) =>
      `Restored ${count(vms, 'VM')} and ${count(volumes, 'volume')} from cluster ${clusterId}, revision ${revision}.`,
  }),
};

export const upgradeActions = {
  begin: action('Start upgrade', 'UpgradeCluster', {}, pvc`cluster upgrade`, {
    confirm: 'The nodes get new packages, one after the other. VMs keep running.',
    fields: [
      list('nodes', 'Only these nodes', '--node'),
      check('reboot', 'Reboot each host', '--reboot'),
      check('allPackages', 'Update all other packages too', '--all-packages'),
    ],
  }),
  resume: action('Continue', 'UpgradeCluster', { action: 'UPGRADE_ACTION_CONTINUE' }, pvc`cluster upgrade --continue`, {
    confirm: 'The stopped upgrade continues. Nodes that are off are skipped.',
  }),
  back: action('Roll back', 'UpgradeCluster', { action: 'UPGRADE_ACTION_BACK' }, pvc`cluster upgrade --rollback`, {
    confirm: 'The upgraded nodes get their earlier version again.',
  }),
  cancel: action(
    'Cancel upgrade',
    'UpgradeCluster',
    { action: 'UPGRADE_ACTION_CANCEL' },
    pvc`cluster upgrade --cancel`,
    { confirm: 'The node that is being upgraded is finished first.' },
  ),
};

export const acknowledge = (name: string) =>
  action('Acknowledge', 'AckFault', { name }, pvc`cluster fault ack ${name}`);
export const cancelTask = (name: string) => action('Cancel task', 'CancelTask', { name }, pvc`task cancel ${name}`);
