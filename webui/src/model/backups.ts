// The states of backups, restore tests and repositories, and the addresses of their pages.
import type { BackupState, Fault, Repository, RestoreTest, Task } from '../api/schema';
import { age, duration, word } from '../text/format';
import { faultKind } from './faults';
import type { Condition, Tone } from './states';

const TONES: Record<string, Tone> = {
  good: 'ok',
  passed: 'ok',
  pending: 'off',
  started: 'off',
  running: 'busy',
  uncovered: 'warn',
};
const condition = (text: string, reason?: string): Condition => ({ text, reason, tone: TONES[text] ?? 'bad' });

export const shortId = (id = '') => id.slice(0, 8);
export const backupHealth = ({ health, failure, leftOut }: BackupState) =>
  condition(word(health, 'BACKUP_HEALTH'), failure || (leftOut?.length ? `left out: ${leftOut.join(', ')}` : failure));

/** The age of a VM's last good backup. If its backups are in trouble, that is added. */
export function lastBackup(state: BackupState): Condition {
  const health = backupHealth(state);
  const seconds = age(state.backupTime);
  const when = seconds === undefined ? 'never' : `${duration(seconds)} ago`;
  return { ...health, text: health.tone === 'bad' ? `${when}, ${health.text}` : when };
}

export const testVerdict = (test?: RestoreTest) => condition(word(test?.verdict, 'TEST_VERDICT'), test?.message);
export const isBackupTask = ({ kind = '' }: Task) =>
  /^(backup|repository)\.|^cluster\.(backup|restore|rehearse)$/.test(kind);
export const isOpen = (repository: Repository) => Boolean(repository.status?.id);
export const isWritable = (repository: Repository) => isOpen(repository) && !repository.spec?.readOnly;

export function repositoryState(repository: Repository): Condition {
  const { problem, damagedFiles, deniedFiles, damagedBackups, missingBackups } = repository.status ?? {};
  if (problem) return { text: 'unreachable', tone: 'bad', reason: problem };
  if (!isOpen(repository)) return { text: 'opening', tone: 'busy' };
  if (damagedFiles?.length || damagedBackups?.length || missingBackups?.length) return { text: 'damaged', tone: 'bad' };
  if (deniedFiles?.length) return { text: 'access denied', tone: 'bad' };
  return isWritable(repository) ? { text: 'ready', tone: 'ok' } : { text: 'read-only', tone: 'off' };
}

/** Empty parameters are left out. */
export function withParameters(path: string, parameters: Record<string, string | undefined>): string {
  const query = new URLSearchParams(Object.entries(parameters).flatMap(([name, text]) => (text ? [[name, text]] : [])));
  return `${path}?${query}`.replace(/\?$/, '');
}

export const backupsAddress = (parameters: { repository?: string; of?: string; q?: string }) =>
  withParameters('/backups/all-backups', parameters);

const REPOSITORIES = { label: 'Show repositories', path: '/backups/repositories' };
const FAULT_PAGES = new Map([
  ['repository', REPOSITORIES],
  ['repository-key', REPOSITORIES],
  ['backup-damaged', REPOSITORIES],
  ['backup-denied', REPOSITORIES],
  ['backup-missing', REPOSITORIES],
  ['backup-maintenance', REPOSITORIES],
  ['backup-copy', REPOSITORIES],
  ['backup-time', { label: 'Show backups', path: '/backups/all-backups' }],
  ['backup-incomplete', { label: 'Show the VMs', path: '/backups' }],
  ['backup-overdue', { label: 'Show the VMs', path: '/backups?show=overdue' }],
  ['backup-tracking', { label: 'Show backups', path: '/backups/all-backups' }],
  ['restore-test', { label: 'Show the VMs', path: '/backups?show=test+failed' }],
  ['instant-restore', { label: 'Show the volumes', path: '/storage/volumes?q=restoring' }],
]);

/** The page that helps with a fault. Undefined: it is not about backups. */
export const backupFaultPage = (fault: Fault) => FAULT_PAGES.get(faultKind(fault));
