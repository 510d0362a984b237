// What every page must tell: no leader, a lost connection, recovery that is off, and tasks.

import { useEffect } from 'preact/hooks';
import { clusterActions } from '../actions/cluster';
import { confirmEmpty } from '../actions/nodes';
import { hasStatus } from '../api/error';
import { Button, Menu } from '../parts/buttons';
import { Subject } from '../parts/layout';
import { Progress } from '../parts/progress';
import { useQuery } from '../state/query';
import { cluster, leaderMissing, ownTasks, staleSince, statusLacksLeader, tasks } from '../state/store';
import { clock, count, nameOf, some } from '../text/format';

function FailedTasks() {
  const failed = ownTasks.value
    .flatMap((name) => tasks.get(name) ?? [])
    .filter((task) => task.state === 'TASK_STATE_FAILED');
  const [first] = failed;
  if (!first) return null;
  const dismiss = () => {
    ownTasks.value = ownTasks.value.filter((name) => tasks.get(name)?.state === 'TASK_STATE_RUNNING');
  };
  return (
    <div class="notice bad" role="alert">
      <p class="grow">
        {first.kind} of <Subject of={first.subject} /> failed: {first.message}{' '}
        {failed.length > 1 && <a href="/tasks?q=failed">({failed.length - 1} more)</a>}
      </p>
      <button type="button" onClick={dismiss}>
        Dismiss
      </button>
    </div>
  );
}

export function Notices() {
  const { data, error } = useQuery('GetClusterStatus', {});
  useEffect(() => {
    const noQuorum = data?.problems?.some((problem) => problem.includes('does not reach a quorum'));
    statusLacksLeader.value = noQuorum || hasStatus(error, 503, 504);
    if (data) cluster.value = leaderMissing.value ? { ...data, leader: undefined } : data;
  }, [data, error]);
  const { disarmed, brake, awaitedNodes } = cluster.value;
  return (
    <>
      {leaderMissing.value && (
        <div class="notice bad">
          <p>
            <b>The cluster has no leader.</b> Nothing can be changed or recovered until most coordinators are back. This
            is the last known state.
          </p>
        </div>
      )}
      {staleSince.value && !leaderMissing.value && (
        <p class="notice">The connection was lost. This is the state of {clock(staleSince.value)}. Reconnecting…</p>
      )}
      {disarmed && (
        <div class="notice">
          <p class="grow">
            Automatic recovery was disabled by {disarmed.by} ({clock(disarmed.since)}). {disarmed.reason}
          </p>
          <Button action={clusterActions.arm} />
        </div>
      )}
      {brake && !brake.releasedBy && (
        <div class="notice bad">
          <p class="grow">
            {some(brake.nodes)} became unreachable together. This may be a network failure, so they are not powered off.
          </p>
          <Button action={clusterActions.releaseBrake} />
        </div>
      )}
      {awaitedNodes?.length ? (
        <div class="notice">
          <p class="grow">
            After a restore, the cluster waits for {some(awaitedNodes)} to report their VMs. Let them join, or confirm
            that they are off.
          </p>
          <Menu label="Confirm that a node is off" actions={() => awaitedNodes.map(confirmEmpty)} />
        </div>
      ) : null}
      <FailedTasks />
    </>
  );
}

export function RunningTasks() {
  const running = tasks.all.filter((task) => task.state === 'TASK_STATE_RUNNING');
  if (!running.length) return null;
  return (
    <footer class="dock">
      <a href="/tasks">
        <b>{count(running.length, 'task')} running</b>
      </a>
      {running.slice(0, 2).map((task) => (
        <span key={nameOf(task)} class="line">
          {task.kind} <Subject of={task.subject} />
          <Progress task={task} />
        </span>
      ))}
    </footer>
  );
}
