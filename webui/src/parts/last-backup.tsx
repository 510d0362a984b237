// The column of a list of VMs that has their last backups.
import { useMemo } from 'preact/hooks';
import type { BackupState } from '../api/schema';
import { lastBackup } from '../model/backups';
import { useQuery } from '../state/query';
import { vms } from '../state/store';
import { dateTime, nameOf } from '../text/format';
import { endedTasks } from './backup-list';
import { State } from './icon';

/** With more VMs, their states are fetched less often. */
const MANY = 500;

/** By the name of the VM. */
export function useBackupStates(): Map<string, BackupState> {
  const states = useQuery('ListBackupStates', {}, vms.all.length > MANY ? 60 : 10, endedTasks()).data?.states;
  return useMemo(() => new Map(states?.map((state) => [nameOf(state), state])), [states]);
}

export function LastBackup({ state }: { state?: BackupState }) {
  if (!state) return null;
  const { text, tone, reason } = lastBackup(state);
  return (
    <a href={`/vms/${nameOf(state)}/backups`} title={reason || dateTime(state.backupTime)}>
      {tone === 'bad' ? <State text={text} tone={tone} /> : <span class="quiet">{text}</span>}
    </a>
  );
}
