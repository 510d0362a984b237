// How well the VMs are backed up: all of them in a table, and one in a tab of its page.
import { backUp } from '../actions/backups';
import type { BackupState, Repository, RestoreTest, Vm } from '../api/schema';
import { backupHealth, isBackupTask, testVerdict } from '../model/backups';
import type { Condition } from '../model/states';
import { BackupList, endedTasks } from '../parts/backup-list';
import { Button } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { FilterField, filtered } from '../parts/filter-field';
import { State } from '../parts/icon';
import { AdminMark, Commands, Facts, Panel } from '../parts/layout';
import { Table } from '../parts/table';
import { useQuery } from '../state/query';
import { parameter, setParameter } from '../state/route';
import { tasks, vms } from '../state/store';
import { age, clock, compare, duration, milliseconds, nameOf, number } from '../text/format';
import { RunningTable } from './tasks';

/** With more VMs, their states are fetched less often. */
const MANY = 500;

const hasFailedTest = ({ test }: BackupState) => test?.verdict === 'TEST_VERDICT_FAILED';
const noteOf = (state: BackupState): string | undefined =>
  backupHealth(state).reason || (hasFailedTest(state) ? state.test?.message : undefined);
/** The buttons that show this VM. */
const marks = (state: BackupState): Condition[] => [
  backupHealth(state),
  ...(hasFailedTest(state) ? [{ text: 'test failed', tone: 'bad' } as const] : []),
];

const Verdict = ({ test }: { test?: RestoreTest }) =>
  test ? (
    <span title={test.message}>
      <State {...testVerdict(test)} /> <span class="faint">{clock(test.time)}</span>
    </span>
  ) : null;

function Running({ subject }: { subject?: string }) {
  const running = tasks.all.filter(
    (task) => task.state === 'TASK_STATE_RUNNING' && isBackupTask(task) && (!subject || task.subject === subject),
  );
  return running.length ? <RunningTable running={running} /> : null;
}

function StateButtons({ states }: { states: BackupState[] }) {
  const totals = new Map<string, Condition & { total: number }>();
  const chosen = parameter('show');
  // The chosen button stays when its last VM is gone.
  if (chosen) totals.set(chosen, { text: chosen, tone: 'off', total: 0 });
  for (const mark of states.flatMap(marks))
    totals.set(mark.text, { ...mark, total: (totals.get(mark.text)?.total ?? 0) + 1 });
  return (
    <>
      {[...totals].sort().map(([text, { tone, total }]) => (
        <button
          key={text}
          type="button"
          class="plain"
          aria-pressed={text === chosen}
          onClick={() => setParameter('show', text === chosen ? '' : text)}
        >
          <State tone={tone} text={`${number(total)} ${text}`} />
        </button>
      ))}
    </>
  );
}

export function Status({ repositories }: { repositories: Repository[] }) {
  const query = useQuery('ListBackupStates', {}, vms.all.length > MANY ? 20 : 3, endedTasks());
  const states = query.data?.states ?? [];
  const show = parameter('show');
  const rows = filtered(
    states.filter((state) => !show || marks(state).some((mark) => mark.text === show)),
    (state) => [nameOf(state), state.plans, state.repository],
  ).sort((a, b) => compare(nameOf(a), nameOf(b)));
  return (
    <>
      <div class="sheet">
        <div class="toolbar line wrap">
          <FilterField placeholder="VM, plan or repository" />
          <StateButtons states={states} />
        </div>
        <Loaded query={query}>
          {() => (
            <Table
              rows={rows}
              id={nameOf}
              empty="No VMs were found."
              actions={(state) => [backUp([nameOf(state)], repositories)]}
              columns={(column) => ({
                VM: {
                  value: nameOf,
                  show: (state) => (
                    <>
                      <a href={`/vms/${nameOf(state)}/backups`}>{nameOf(state)}</a>
                      <AdminMark of={`vm/${nameOf(state)}`} />
                      {noteOf(state) && <p class="row-note quiet phone-only">{noteOf(state)}</p>}
                    </>
                  ),
                },
                State: column.state(backupHealth),
                'Last good backup': { ...column.time((state) => state.backupTime), look: 'mono wide-only' },
                Age: column.amount((state) => age(state.backupTime), duration),
                Plans: { value: (state) => state.plans?.join(', '), look: 'wide-only' },
                'Last restore test': {
                  value: ({ test }) => milliseconds(test?.time),
                  show: ({ test }) => <Verdict test={test} />,
                  look: 'wide-only',
                },
                Note: { value: noteOf, look: 'long quiet wide-only' },
              })}
            />
          )}
        </Loaded>
      </div>
      <Running />
      <Commands lines={['pvc backup status']} />
    </>
  );
}

function Screenshot({ name }: { name: string }) {
  const png = useQuery('GetTestScreenshot', { name }, 0).data?.png;
  return png ? (
    <img class="screenshot" alt="The screen at the end of the test" src={`data:image/png;base64,${png}`} />
  ) : null;
}

export function VmBackups({ vm }: { vm: Vm }) {
  const subject = `vm/${nameOf(vm)}`;
  const version = endedTasks(subject);
  const query = useQuery('ListRepositories', {}, 15);
  const states = useQuery('ListBackupStates', { nameFilter: `^${nameOf(vm).replaceAll('.', '\\.')}$` }, 5, version);
  const [state] = states.data?.states ?? [];
  return (
    <Loaded query={query}>
      {({ repositories = [] }) => (
        <>
          <Panel title="Status" tools={<Button action={backUp([nameOf(vm)], repositories)} />}>
            <Loaded query={states}>
              {() =>
                state && (
                  <Facts
                    of={{
                      State: (
                        <>
                          <State {...backupHealth(state)} /> {state.failure}
                        </>
                      ),
                      Plans: <a href="/backups/plans">{state.plans?.join(', ') || 'none'}</a>,
                      'Last good backup':
                        state.backupTime &&
                        `${clock(state.backupTime)}, ${duration(age(state.backupTime) ?? 0)} ago, in ${state.repository}`,
                      'Last restore test': state.test && (
                        <>
                          <Verdict test={state.test} /> {state.test.message}
                          {state.test.screenshotNode && <Screenshot key={state.test.time} name={nameOf(vm)} />}
                        </>
                      ),
                    }}
                  />
                )
              }
            </Loaded>
          </Panel>
          <Running subject={subject} />
          {(states.data || states.error) && (
            <BackupList repositories={repositories} subject={subject} preferred={state?.repository} />
          )}
        </>
      )}
    </Loaded>
  );
}
