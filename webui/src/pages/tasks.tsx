// Faults, running tasks and finished tasks.

import { cancelTask } from '../actions/cluster';
import { caller } from '../api/call';
import type { Task } from '../api/schema';
import { taskState } from '../model/states';
import type { ColumnKinds } from '../parts/columns';
import { FilterField, filtered, QuickFilter } from '../parts/filter-field';
import { Causes } from '../parts/incidents';
import { Commands, Heading, Panel } from '../parts/layout';
import { Progress, Stages } from '../parts/progress';
import { Table } from '../parts/table';
import { faults, newFaults, tasks } from '../state/store';
import { count, duration, milliseconds, nameOf } from '../text/format';

/** Progress is fetched for each task separately, so only for this many. */
const FOLLOWED = 6;

export const taskColumns = (column: ColumnKinds<Task>) => ({
  Started: column.time((task: Task) => task.startTime),
  Task: (task: Task) => task.kind,
  Object: column.subject((task: Task) => task.subject),
});

export const RunningTable = ({ running }: { running: Task[] }) => (
  <Panel title="Running tasks">
    <Table
      rows={running}
      id={nameOf}
      empty="No task is running."
      actions={(task) => [cancelTask(nameOf(task))]}
      columns={(column) => ({
        ...taskColumns(column),
        Progress: {
          value: (task) => task.stage,
          show: (task) => (running.indexOf(task) < FOLLOWED ? <Progress task={task} /> : <Stages task={task} />),
          look: 'long',
        },
        By: (task) => task.actor,
      })}
    />
  </Panel>
);

export function TasksPage() {
  const all = [...tasks.all].sort((a, b) => milliseconds(b.startTime) - milliseconds(a.startTime));
  const running = all.filter((task) => task.state === 'TASK_STATE_RUNNING');
  const finished = filtered(
    all.filter((task) => task.state !== 'TASK_STATE_RUNNING'),
    (task) => [task.kind, task.subject, task.actor, taskState(task).text, task.message],
  );
  return (
    <>
      <Heading
        title="Tasks and faults"
        about={`${count(faults.all.length, 'fault')}, ${count(running.length, 'running task')}`}
      />
      <Causes of={[...new Set([...newFaults(), ...faults.all])]} />
      <RunningTable running={running} />
      <Panel
        title="Finished tasks"
        tools={
          <>
            <QuickFilter label="Mine" term={caller.value?.identity} />
            <QuickFilter label="Failed" term="failed" />
            <FilterField placeholder="Object or user" />
          </>
        }
      >
        <Table
          rows={finished}
          id={nameOf}
          empty="No tasks were found."
          columns={(column) => ({
            ...taskColumns(column),
            Result: column.state(taskState),
            Duration: column.amount(
              (task) => (milliseconds(task.endTime) - milliseconds(task.startTime)) / 1000,
              duration,
            ),
            By: (task) => task.actor,
            Message: column.long((task) => [task.message, task.output].filter(Boolean).join('\n')),
          })}
        />
      </Panel>
      <Commands lines={['pvc cluster fault list', 'pvc task list']} />
    </>
  );
}
