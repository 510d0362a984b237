// Actions for backups: create, restore, test and remove them, and download their files.
import { call, type RequestOf, stream } from '../api/call';
import type { Backup, Repository } from '../api/schema';
import { downloadFile } from '../files/backup';
import { chooseFile, savingNote } from '../files/sink';
import { isWritable, shortId } from '../model/backups';
import { isOff } from '../model/states';
import { hasRole } from '../state/session';
import { vms } from '../state/store';
import { dateTime, nameOf } from '../text/format';
import { pvc, quote, split } from '../text/shell';
import { type Action, action } from './action';
import { poolChoices } from './choices';
import { check, kind, type Options, required, text, time } from './field';
import { commandForEach, forSelection } from './selection';

export type BackupPath = RequestOf<'BrowseBackup'>;

const words = kind({ parse: split, show: (value: string[]) => value.map(quote).join(' '), empty: [] });

/** What passes a restore test. `prefix` begins the names of the options. */
export const criteriaFields = <const P extends string>(path: P, prefix: string, options?: Options) => [
  text(`${path}.text` as const, 'Text on the serial console', `${prefix}text`, {
    ...options,
    cleared: '',
    hint: 'Such as "login:".',
  }),
  words(`${path}.command` as const, 'Command in the guest', `${prefix}command`, {
    ...options,
    cleared: '',
    hint: 'The guest agent runs it. It must exit with 0.',
  }),
  time(`${path}.timeoutSeconds` as const, 'Test timeout', `${prefix}within`, {
    ...options,
    empty: 0,
    cleared: '5m',
    hint: 'Default: 5m.',
  }),
];

/** As `pvc` writes a subject: "web1" or "volume/data". */
export const shortSubject = (subject = '') => subject.replace(/^vm\//, '');

/** The words of a command that name one backup. */
const named = ({ subject, backup }: BackupPath) => `${shortSubject(subject)}@${shortId(backup)}`;

/** Without `repositories`, they are fetched when the dialog opens. */
export function backUp(names: string[], repositories?: Repository[]): Action {
  const choices = (repositories ?? []).filter(isWritable).map((one) => ({ value: nameOf(one) }));
  const withRepositories = async (): Promise<Action> =>
    backUp(names, (await call('ListRepositories', {})).repositories ?? []);
  return action('Back up now', 'CreateBackup', {}, commandForEach(names, pvc`backup create`), {
    ...forSelection(names, 'Back up', 'Running VMs keep running. A manual backup is kept until you remove it.'),
    naming: (name) => ({ subject: `vm/${name}` }),
    prepare: repositories ? undefined : withRepositories,
    obstacle: repositories && !choices.length && 'There is no repository to write to.',
    fields:
      choices.length > 1
        ? [text('repository', 'Repository', '--repository', { ...required, choices: () => choices })]
        : [],
  });
}

/** Why the caller may not read a backup. Its VM may be gone. */
export const keptOut = (backup: Backup) => backup.adminOnly && !hasRole('admin') && 'This needs the role admin.';

export function backupActions(repository: Repository, backup: Backup): Action[] {
  const [kind, oldName] = backup.subject?.split('/') ?? [];
  // The VM may have another name by now.
  const vm =
    kind === 'vm' ? (vms.all.find((one) => one.meta?.uid === backup.subjectUid) ?? vms.get(oldName)) : undefined;
  const name = vm ? nameOf(vm) : oldName;
  const id = shortId(backup.id);
  const request = { repository: nameOf(repository), subject: `${kind}/${name}`, backup: backup.id };
  const command = (verb: string, ...more: string[]) =>
    pvc`backup ${verb} ${named(request)} --repository ${request.repository} ${more}`;
  const isOfNamesake = vm && vm.meta?.uid !== backup.subjectUid;
  const which = `backup ${id} of ${dateTime(backup.time)}${isOfNamesake ? ', taken from another VM with this name' : ''}`;
  const obstacle = keptOut(backup);
  const disks = { choices: () => (backup.disks ?? []).map((disk) => ({ value: disk.volume ?? '' })) };
  const pool = text('pool', 'Storage pool', '--pool', { choices: poolChoices, hint: "Default: each disk's own." });
  const instant = check('instant', 'Start it at once, and copy its disks while it runs', '--instant');

  const remove = action(
    'Remove',
    'DeleteBackup',
    { id: backup.id, repository: request.repository },
    pvc`backup remove ${id} --repository ${request.repository}`,
    {
      title: 'Remove a backup',
      confirm: `The ${which} (${backup.subject}) is removed. The next prune frees its space.`,
      obstacle: repository.spec?.readOnly && 'The repository is read-only.',
      typed: id,
    },
  );
  if (kind === 'cluster') return [remove];
  if (kind === 'volume') {
    const restore = action('Restore', 'RestoreBackup', request, command('restore'), {
      obstacle,
      confirm: `The ${which} becomes a new volume.`,
      fields: [text('name', 'Name', '--as', { hint: `Default: ${name}.` }), pool],
    });
    return [restore, remove];
  }
  return [
    action('Restore as new VM', 'RestoreBackup', request, command('restore'), {
      obstacle,
      confirm: `The ${which} becomes a new VM. With a new name, it gets new MAC addresses.`,
      fields: [text('name', 'Name', '--as', vm ? required : { hint: `Default: ${name}.` }), pool, instant],
    }),
    action('Restore in place', 'RestoreBackup', { ...request, replace: true }, command('restore', '--replace'), {
      subject: request.subject,
      obstacle: obstacle || (vm ? !isOff(vm) && `${name} must be off.` : `There is no VM ${name}.`),
      confirm: `${name} gets the disks and settings of the ${which}. Its current data and snapshots are deleted when the copy is complete.`,
      fields: [text('disk', 'Only this disk', '--disk', disks), pool, instant],
      typed: name,
    }),
    action('Restore one disk', 'RestoreBackup', request, command('restore'), {
      obstacle: obstacle || (!backup.disks?.length && 'The backup has no disks.'),
      confirm: `One disk of the ${which} becomes a new volume.`,
      fields: [text('disk', 'Disk', '--disk', { ...required, ...disks }), text('name', 'Name', '--as', required), pool],
    }),
    action('Test', 'TestBackup', request, command('test'), {
      obstacle,
      title: `Test a backup of ${name}`,
      confirm: `The ${which} boots as a temporary VM without a network. Without a text or a command, it passes when its guest agent answers.`,
      fields: [...criteriaFields('criteria', '--'), pool],
    }),
    remove,
  ];
}

export const filesCommand = (verb: 'ls' | 'get', at: BackupPath) =>
  pvc`backup files ${verb} ${named(at)} ${at.path} ${[
    ...(at.repository ? ['--repository', at.repository] : []),
    ...(at.fileSystem ? ['--file-system', at.fileSystem] : []),
  ]}`;

export function downloadFromBackup(at: BackupPath, directory: boolean) {
  const name = (at.path?.split('/').at(-1) || 'files') + (directory ? '.tar' : '');
  return action(directory ? 'Download as tar' : 'Download', 'DownloadBackupFile', at, filesCommand('get', at), {
    title: `Download ${name}`,
    confirm: savingNote(),
    background: () => `Download of ${name}`,
    async run(request, context) {
      await downloadFile(stream('DownloadBackupFile', request, context.signal), await chooseFile(name), context);
      return {};
    },
  });
}
