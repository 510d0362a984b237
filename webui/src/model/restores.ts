// The plan of a cluster's restore, and where a backup comes from.
import type { Backup, ClusterRestorePlan, RestorePart } from '../api/schema';
import { dateTime, word } from '../text/format';
import { shortId } from './backups';

const described = (backup: Backup) => `${shortId(backup.id)} of ${dateTime(backup.time)}`;

function line({ subject, action, backup, notes = [] }: RestorePart) {
  const what = `${subject}: ${word(action, 'RESTORE_ACTION')}`;
  return [backup ? `${what} from ${described(backup)}` : what, ...notes].join('; ');
}

/** What is missing comes first, because a large cluster fills many screens. */
export function restorePlanLines({ state = {}, clusterName, parts = [] }: ClusterRestorePlan): string[] {
  const isMissing = (part: RestorePart) => part.action === 'RESTORE_ACTION_MISSING';
  const sorted = [...parts.filter(isMissing), ...parts.filter((part) => !isMissing(part))];
  return [`Cluster ${clusterName || shortId(state.clusterId)}, state ${described(state)}`, ...sorted.map(line)];
}

/** The columns that tell backups of the same name apart. */
export function ambiguities(backups: Backup[]) {
  const uids = new Map(backups.map((backup) => [backup.subject, backup.subjectUid]));
  return {
    uid: backups.some((backup) => uids.get(backup.subject) !== backup.subjectUid),
    cluster: new Set(backups.map((backup) => backup.clusterId)).size > 1,
  };
}
