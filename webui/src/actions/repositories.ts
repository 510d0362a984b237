// Actions for backup repositories, and the restore of a lost cluster from one.

import { call, finish } from '../api/call';
import type { CreateRepositoryRequest, Repository } from '../api/schema';
import { restorePlanLines } from '../model/restores';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Context } from './action';
import { editing } from './conflict';
import {
  ARGUMENT,
  advanced,
  area,
  check,
  type Flag,
  list,
  NO_FLAG,
  named,
  type Options,
  pairs,
  required,
  secret,
  text,
  trueFalse,
} from './field';
import { track } from './perform';

const optional = { required: false };
const keyFile: Flag = () => ['--key-file', 'key.txt'];
const caFile: Flag = (pem) => ['--s3-ca', pem ? 'ca.pem' : '/dev/null'];

const credentials = (options: Options) => [
  text('credentials.accessKey', 'S3 access key', '--access-key', options),
  secret('credentials.secretKey', 'S3 secret key', NO_FLAG, options),
];
const server = <const P extends string>(at: P) => [
  text(`${at}region` as const, 'S3 region', '--region', { ...advanced, cleared: '', hint: 'Default: us-east-1.' }),
  area(`${at}caPem` as const, 'CA of the S3 server', caFile, {
    ...advanced,
    hint: 'In PEM format, if the hosts do not trust it.',
  }),
];
const directory = { ...required, hint: 'All hosts must have it mounted at this path.' };
const bucket = { ...required, hint: 'https://SERVER/BUCKET[/PREFIX]. The bucket must exist.' };

const EXISTING = [
  secret('key', 'Key of an existing repository', keyFile, { ...optional, hint: 'Empty: a new key is generated.' }),
  check('spec.readOnly', 'Only restore from it', '--read-only', { after: ['key'] }),
];

/** Waits until it is open, so that a wrong path or key can be corrected in the form. */
async function open(request: CreateRepositoryRequest, { progress, signal }: Context) {
  const task = await call('CreateRepository', request, signal);
  progress('Opening the repository…');
  await finish(task).finally(() => signal?.aborted && track(task));
  return {};
}
const adding = { run: open, next: () => '/backups/repositories' };

export const addRepository = {
  directory: action('Add directory', 'CreateRepository', {}, pvc`backup repository add`, {
    ...adding,
    title: 'Add a repository in a directory',
    fields: [named('name'), text('spec.location', 'Directory', '--directory', directory), ...EXISTING],
  }),
  s3: action('Add S3 bucket', 'CreateRepository', {}, pvc`backup repository add`, {
    ...adding,
    title: 'Add a repository in S3',
    fields: [
      named('name'),
      text('spec.location', 'URL', '--s3', bucket),
      ...credentials(required),
      ...EXISTING,
      check('undelete', "First undelete its files from the bucket's old versions", '--undelete', { after: ['key'] }),
      ...server('spec.'),
    ],
  }),
};

const RESTORING = {
  confirm:
    "This restores settings, networks, volumes and each VM's newest intact backup. What exists stays as it is. The old cluster must be off: this one takes over its VMs' addresses.",
  typed: 'restore',
  next: () => '/backups',
};
const RESTORE_OPTIONS = [
  text('cluster', 'Cluster', '--cluster', {
    ...advanced,
    refusals: /^cluster-named$/,
    hint: 'Its name or ID. Default: the only other one in the repository.',
  }),
  text('at', 'As of', '--at', {
    ...advanced,
    refusals: /^state-has-vms$/,
    hint: 'In UTC, such as 2026-12-24 18:00. Default: the newest backups.',
  }),
  list('tags', 'Only the VMs with these tags', '--tag', advanced),
  pairs('pools', 'Other storage pools', '--pool', { ...advanced, hint: 'One OLD=NEW per line.' }),
  check('start', 'Start the VMs that were running', '--start'),
  check('instant', 'Start them at once, and copy their disks while they run', '--instant', advanced),
];

export const restoreCluster = action(
  'Restore lost cluster',
  'RestoreFromRepository',
  { repository: 'restored' },
  pvc`cluster restore`,
  {
    ...RESTORING,
    fields: [
      text('spec.location', 'Repository', '--from', { ...required, hint: 'A directory on all hosts, or an S3 URL.' }),
      secret('key', 'Key', keyFile),
      ...credentials({ ...optional, ...advanced }),
      ...server('spec.'),
      ...RESTORE_OPTIONS,
    ],
  },
);

async function others(name: string) {
  const { repositories = [] } = await call('ListRepositories', {});
  return repositories.map(nameOf).flatMap((value) => (value === name ? [] : [{ value }]));
}

export function repositoryActions(repository: Repository) {
  const name = nameOf(repository);
  const { spec } = repository;
  const command = (verb: string) => pvc`backup repository ${verb} ${name}`;
  const isS3 = !spec?.location?.startsWith('/');
  const readOnly = spec?.readOnly && 'The repository is read-only.';
  return {
    key: action('Show key', 'GetRepositoryKey', { name }, command('key'), {
      title: `The key of ${name}`,
      confirm: 'Save it outside the cluster, then confirm your copy. After that, it is not shown again.',
      result: ({ key = '' }) => key,
    }),
    confirmKey: action('Confirm key', 'ConfirmRepositoryKey', { name }, command('confirm-key'), {
      title: `Confirm the key of ${name}`,
      fields: [secret('key', 'Key', NO_FLAG, { hint: 'From the copy that you have saved.' })],
    }),
    edit: editing(
      repository,
      () => call('GetRepository', { name }),
      ({ spec }) =>
        action('Edit repository', 'UpdateRepository', { name }, command('modify'), {
          title: `Edit ${name}`,
          confirm: 'A new location must have the same repository. No files are moved.',
          current: spec,
          fields: [
            ...(isS3
              ? [
                  text('location', 'URL', '--s3', bucket),
                  ...credentials({ ...optional, hint: 'Empty: unchanged.' }),
                  ...server(''),
                ]
              : [text('location', 'Directory', '--directory', directory)]),
            check('readOnly', 'Only restore from it', trueFalse('--read-only')),
          ],
        }),
    ),
    verify: action('Verify', 'VerifyRepository', { name }, command('verify'), {
      confirm: `All files of ${name} are read, to find damaged backups.`,
    }),
    repair: action('Repair', 'VerifyRepository', { name, repair: true }, command('repair'), {
      confirm:
        'The intact data in damaged files is saved, and the files are deleted. Later backups store the lost data again.',
      obstacle: readOnly,
    }),
    prune: action('Prune', 'PruneRepository', { name }, command('prune'), {
      confirm: 'The data that no backup needs is deleted. The cluster does this daily.',
      obstacle: readOnly,
    }),
    copy: action('Copy', 'CopyRepository', { name }, command('copy'), {
      title: `Copy the backups of ${name}`,
      fields: [text('target', 'Into repository', ARGUMENT, { ...required, choices: () => others(name) })],
    }),
    undelete: action('Undelete', 'UndeleteRepository', { name }, command('undelete'), {
      confirm:
        "Deleted and overwritten files come back from the bucket's old versions. Then the repository is repaired.",
      obstacle: isS3 ? readOnly : 'Only an S3 bucket has old versions.',
    }),
    restore: action(
      'Restore its cluster',
      'RestoreFromRepository',
      { repository: name },
      pvc`cluster restore --from ${name}`,
      {
        ...RESTORING,
        fields: RESTORE_OPTIONS,
        plan: async (request, { signal }) => restorePlanLines(await call('PlanClusterRestore', { request }, signal)),
      },
    ),
    remove: action('Remove', 'DeleteRepository', { name }, command('remove'), {
      confirm: `The files of ${name} stay, but the cluster forgets its key. Without a copy of the key, its backups are lost.`,
      typed: name,
    }),
  };
}
