// The backups in a repository. Listing them reads the repository, so it is done rarely.
import { backupActions, keptOut, shortSubject } from '../actions/backups';
import type { Backup, Repository } from '../api/schema';
import { backupsAddress, isBackupTask, isOpen, shortId, withParameters } from '../model/backups';
import { ambiguities } from '../model/restores';
import { useQuery } from '../state/query';
import { parameter, setParameter } from '../state/route';
import { forbidden } from '../state/session';
import { ownTasks, tasks } from '../state/store';
import { bytes, dateTime, nameOf, number, some, sum } from '../text/format';
import { pvc } from '../text/shell';
import { Loaded } from './feedback';
import { FilterField, filtered } from './filter-field';
import { State } from './icon';
import { Commands, Panel } from './layout';
import { Table } from './table';

const NEWEST = 1000;

/** Changes when a backup task of this tab or of `subject` ends. Those of a plan are too many to follow. */
export const endedTasks = (subject?: string) =>
  tasks.all
    .filter((task) => task.state !== 'TASK_STATE_RUNNING' && isBackupTask(task))
    .filter((task) => task.subject === subject || ownTasks.value.includes(nameOf(task)))
    .map(nameOf)
    .join();

const disksOf = ({ disks = [] }: Backup) => disks.map((disk) => disk.volume ?? '');

function FilesLink({ repository, backup }: { repository: string; backup: Backup }) {
  if (!backup.disks?.length) return null;
  const obstacle = forbidden('BrowseBackup') || keptOut(backup);
  return obstacle ? (
    <span class="faint" title={obstacle}>
      Browse
    </span>
  ) : (
    <a href={withParameters(`/backup-files/${shortId(backup.id)}`, { repository, of: backup.subject })}>Browse</a>
  );
}

/** Finds the backups of a VM that are older than those in the list. */
function Older({ repository }: { repository: string }) {
  const name = parameter('q').trim();
  return (
    <p class="toolbar quiet">
      These are the newest {number(NEWEST)}.{' '}
      {name ? (
        <a href={backupsAddress({ repository, of: name.includes('/') ? name : `vm/${name}` })}>
          Show all backups of {name}
        </a>
      ) : (
        'For older ones, type the name of their VM.'
      )}
    </p>
  );
}

interface Props {
  repositories: Repository[];
  /** Only the backups of this object. Default: the parameter "of". */
  subject?: string;
  /** The repository that is shown first. */
  preferred?: string;
}

export function BackupList({ repositories, subject, preferred }: Props) {
  const open = repositories.filter(isOpen);
  const chosen = open.find((one) => nameOf(one) === (parameter('repository') || preferred)) ?? open[0];
  const repository = nameOf(chosen ?? {});
  const of = subject ?? parameter('of');
  const request = of ? { repository, subject: of } : { repository, pageSize: NEWEST };
  const query = useQuery('ListBackups', chosen ? request : null, 60, endedTasks(of));
  if (!chosen)
    return (
      <>
        <Panel title="Backups">
          <p class="in quiet">There is no repository yet. {subject && <a href="/backups">Set up backups</a>}</p>
        </Panel>
        <Commands lines={['pvc backup list']} />
      </>
    );

  const tools = (
    <>
      {open.length > 1 &&
        open.map(nameOf).map((name) => (
          <button
            type="button"
            class="plain"
            aria-pressed={name === repository}
            onClick={() => setParameter('repository', name)}
          >
            {name}
          </button>
        ))}
      {!subject && of && <a href={backupsAddress({ repository })}>Show all</a>}
      {!subject && <FilterField placeholder="VM, ID, plan or date" />}
    </>
  );
  const texts = (one: Backup) => [
    one.subject,
    shortId(one.id),
    one.plan,
    dateTime(one.time),
    one.damaged ? 'damaged' : '',
  ];
  const only = of === 'cluster' ? [] : [shortSubject(of)].filter(Boolean);
  return (
    <>
      <Panel title={`Backups ${of && !subject ? `of ${shortSubject(of)} ` : ''}in ${repository}`} tools={tools}>
        {query.data?.nextPageToken && <Older repository={repository} />}
        <Loaded query={query}>
          {({ backups = [] }) => (
            <Table
              rows={filtered(backups, texts)}
              id={(backup) => shortId(backup.id)}
              empty="No backups were found."
              actions={(backup) => backupActions(chosen, backup)}
              columns={(column) => ({
                Time: column.time((backup) => backup.time),
                Object: {
                  value: (backup) => backup.subject,
                  show: (backup) => (
                    <>
                      <a href={backupsAddress({ repository, of: backup.subject })}>{shortSubject(backup.subject)}</a>{' '}
                      {backup.adminOnly && <span class="tag">admin-only</span>}
                      {backup.damaged && <State text="damaged" tone="bad" />}
                    </>
                  ),
                },
                ID: column.mono((backup) => shortId(backup.id)),
                ...(ambiguities(backups).uid && { UID: column.mono((backup) => shortId(backup.subjectUid)) }),
                ...(ambiguities(backups).cluster && { Cluster: column.mono((backup) => shortId(backup.clusterId)) }),
                Plan: (backup) => backup.plan,
                Size: column.amount((backup) => sum(backup.disks ?? [], (disk) => disk.sizeBytes) || undefined, bytes),
                Disks: { value: (backup) => some(disksOf(backup)), look: 'quiet wide-only' },
                Files: {
                  value: (backup) => disksOf(backup).length,
                  show: (backup) => <FilesLink repository={repository} backup={backup} />,
                },
              })}
            />
          )}
        </Loaded>
      </Panel>
      <Commands lines={[pvc`backup list --repository ${repository} ${only}`]} />
    </>
  );
}
