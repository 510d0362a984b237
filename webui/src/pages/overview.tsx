// The first page: how the cluster is, what has failed, and where the VMs run.
import { createVm } from '../actions/vm-create';
import type { Node } from '../api/schema';
import { type Failure, findFailures, lastRecovery, outcome } from '../model/failures';
import { isDown, isReachable, isRunning, vmState } from '../model/states';
import { Button } from '../parts/buttons';
import { Faults } from '../parts/faults';
import { Loaded } from '../parts/feedback';
import { AffectedVms, affectedBy, failureOf, useAllEvents } from '../parts/fence';
import { Events } from '../parts/history';
import { Commands, Panel, Subject, useTitle } from '../parts/layout';
import { MemoryMap } from '../parts/memory-map';
import { Charts } from '../parts/usage';
import { cluster, faults, leaderMissing, newFaults, nodes, staleSince, vms } from '../state/store';
import { between, clock, count, milliseconds, nameOf, number, some } from '../text/format';

const FAULTS_SHOWN = 3;
const DAY = 86_400_000;
const troubledVms = () => vms.all.filter((vm) => ['warn', 'bad'].includes(vmState(vm).tone));

function Statement({ down, failures }: { down: Node[]; failures: Failure[] }) {
  const [node] = down;
  if (leaderMissing.value || staleSince.value) return <>The current state of the cluster is not known.</>;
  if (down.length > 1) {
    const silent = down.every((one) => one.status?.fence?.proof) ? 'down' : 'unreachable';
    const affected = [...new Set(down.flatMap((one) => affectedBy(one, failureOf(one, failures))))];
    return (
      <>
        {some(down.map(nameOf))} are {down.some(isReachable) ? 'out of service' : silent}. <br />
        {affected.length
          ? `${affected.filter(isRunning).length} of their ${count(affected.length, 'VM')} recovered.`
          : 'No VM is waiting for them.'}
      </>
    );
  }
  if (node) {
    const failure = failureOf(node, failures);
    const since = clock(failure?.time ?? node.status?.since);
    const state = isReachable(node)
      ? `is reachable, but out of service since ${since}`
      : `has been ${node.status?.fence?.proof ? 'down' : 'unreachable'} since ${since}`;
    return (
      <>
        <Subject of={`node/${nameOf(node)}`} /> {state}. <br />
        {outcome(affectedBy(node, failure))}
      </>
    );
  }
  const troubled = troubledVms().length;
  if (troubled)
    return (
      <>
        <a href="/vms?q=state:failed,waiting,pending,backoff,unknown">{count(troubled, 'VM')}</a> should be running, but{' '}
        {troubled === 1 ? 'is' : 'are'} not.
      </>
    );
  if (faults.all.length)
    return (
      <>
        The cluster has{' '}
        <a href="/tasks">{count(faults.all.length, newFaults().length ? 'fault' : 'acknowledged fault')}</a>.
      </>
    );
  return <>{cluster.value.problems?.length ? 'The cluster needs attention.' : 'The cluster is healthy.'}</>;
}

function Summary({ last }: { last?: Failure }) {
  const recovered = between(last?.time, lastRecovery(last));
  return (
    <p class="after">
      {number(vms.all.filter(isRunning).length)} of {count(vms.all.length, 'VM')} running,{' '}
      {nodes.all.filter(isReachable).length} of {count(nodes.all.length, 'node')} reachable.
      {last?.fenced && Date.now() - milliseconds(last.fenced) < DAY && (
        <>
          {' '}
          <Subject of={`node/${last.node}`} /> was fenced at {clock(last.fenced)}.
          {recovered && ` The last VM started ${recovered} after the failure was detected.`}
        </>
      )}
      {!faults.all.length && cluster.value.problems?.map((problem) => ` ${problem}.`)}
    </p>
  );
}

export function OverviewPage() {
  useTitle('Overview');
  const events = useAllEvents();
  const failures = findFailures(events.data?.events);
  const down = nodes.all.filter(isDown);
  const open = newFaults();
  return (
    <>
      <div>
        <h1 class="statement">
          <Statement down={down} failures={failures} />
        </h1>
        <Summary last={failures[0]} />
      </div>
      {!vms.all.length && (
        <p class="line wrap">
          <span>
            To begin, <a href="/images">add an image</a> and <a href="/networks">a network</a>, then create a VM.
          </span>
          <Button action={createVm()} look="main" />
        </p>
      )}
      <Faults of={open.slice(0, FAULTS_SHOWN)} />
      {open.length > FAULTS_SHOWN && <a href="/tasks">All {open.length} faults</a>}
      <MemoryMap />
      {down.map((node) => (
        <AffectedVms key={nameOf(node)} node={node} failure={failureOf(node, failures)} />
      ))}
      <div class="columns">
        <Charts subject="cluster" kinds={['CPU', 'Memory']} />
        <Panel title="Latest events" tools={<a href="/reports">Daily report</a>}>
          <Loaded query={events}>{(data) => <Events events={data.events?.slice(0, 7)} subjects />}</Loaded>
        </Panel>
      </div>
      <Commands lines={['pvc status', 'pvc cluster failures', 'pvc cluster history --all']} />
    </>
  );
}
