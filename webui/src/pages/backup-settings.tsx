// The tabs with backup plans and repositories.
import { planActions } from '../actions/backup-plans';
import { addRepository, repositoryActions } from '../actions/repositories';
import type { BackupPlanSpec, ListBackupPlansResponse, Repository } from '../api/schema';
import { backupsAddress, isOpen, repositoryState, shortId } from '../model/backups';
import { Buttons, Menu } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { State } from '../parts/icon';
import { Commands, Facts, Panel } from '../parts/layout';
import { Table } from '../parts/table';
import type { Query } from '../state/query';
import { bytes, clock, count, every, nameOf, some } from '../text/format';

const DAY = 86_400;

const covers = ({ tags, volumes }: BackupPlanSpec = {}) =>
  (tags?.length ? `tag ${tags.join(', ')}` : 'all VMs') + (volumes ? ', images, unused volumes' : '');

function when({ days = [], at, timeZone, everySeconds = 0 }: BackupPlanSpec = {}) {
  const interval = everySeconds % DAY ? `, ${every(everySeconds)}` : '';
  return `${days.join(', ')} ${at} ${timeZone}${interval}`.trim();
}

export const Plans = ({
  query,
  repositories,
}: {
  query: Query<ListBackupPlansResponse>;
  repositories: Repository[];
}) => (
  <>
    <Panel title="Plans">
      <Loaded query={query}>
        {({ plans }) => (
          <Table
            rows={plans}
            id={nameOf}
            empty="There are no plans yet. A plan says which VMs are backed up when, and how long their backups stay."
            actions={(plan) => planActions(plan, repositories)}
            columns={(column) => ({
              Name: nameOf,
              State: column.state(({ spec }) =>
                spec?.paused ? { text: 'paused', tone: 'warn' } : { text: 'active', tone: 'ok' },
              ),
              Repository: ({ spec }) =>
                spec?.copyTo ? `${spec.repository}, copy to ${spec.copyTo}` : spec?.repository,
              Covers: column.long(({ spec }) => covers(spec)),
              When: column.long(({ spec }) => when(spec)),
              'Next run': column.time((plan) => plan.nextTime),
              Keep: ({ spec }) => spec?.keep,
              'Restore tests': ({ spec }) => (spec?.testDays ? every(spec.testDays * DAY) : 'none'),
            })}
          />
        )}
      </Loaded>
    </Panel>
    <Commands lines={['pvc backup plan list']} />
  </>
);

function RepositoryPanel({ repository }: { repository: Repository }) {
  const name = nameOf(repository);
  const { spec, status = {} } = repository;
  const { damagedFiles = [], damagedBackups = [], missingBackups = [], maintenance = [], lockDays } = status;
  const state = repositoryState(repository);
  const { key, confirmKey, verify, repair, ...others } = repositoryActions(repository);
  const [first, second] = damagedFiles.length || damagedBackups.length ? [repair, verify] : [verify, repair];
  const tools = (
    <>
      <a href={backupsAddress({ repository: name })}>Its backups</a>
      <Buttons actions={[first]} />
      <Menu
        label={`Actions for ${name}`}
        actions={() => [...(status.keySaved ? [] : [key]), confirmKey, second, ...Object.values(others)]}
      />
    </>
  );
  return (
    <Panel title={name} tools={isOpen(repository) && tools}>
      <Facts
        of={{
          State: (
            <>
              <State {...state} /> {state.reason}
            </>
          ),
          Location: spec?.location,
          Key: status.keySaved ? 'saved' : <span class="warn">not saved yet</span>,
          'Size when last verified': Number(status.storedBytes) > 0 && bytes(status.storedBytes),
          'Unused after the last prune': Number(status.unusedBytes) > 0 && bytes(status.unusedBytes),
          'Last verification': clock(status.verifyTime),
          'Last prune': clock(status.pruneTime),
          "Last backup of the cluster's state": clock(status.clusterBackupTime),
          'Object lock': lockDays ? count(lockDays, 'day') : status.lockTime && 'none',
          Failed: maintenance.flatMap(({ kind, failure }) => (failure ? [`${kind}: ${failure}`] : [])).join('; '),
          'Missing backups': some(missingBackups.map(({ id, subject }) => `${shortId(id)} of ${subject}`)),
          'Damaged files': some(damagedFiles, 3),
          'Denied files': some(status.deniedFiles ?? [], 3),
          'Damaged backups': damagedBackups.length > 0 && (
            <a href={backupsAddress({ repository: name, q: 'damaged' })}>
              {count(damagedBackups.length, 'backup')} of{' '}
              {some([...new Set(damagedBackups.map((backup) => backup.subject ?? ''))])}
            </a>
          ),
        }}
      />
    </Panel>
  );
}

export const Repositories = ({ repositories }: { repositories: Repository[] }) => (
  <>
    {repositories.map((repository) => (
      <RepositoryPanel key={nameOf(repository)} repository={repository} />
    ))}
    {repositories.length > 0 && (
      <div class="line wrap">
        <Buttons actions={addRepository} />
      </div>
    )}
    <Commands lines={['pvc backup repository list']} />
  </>
);
