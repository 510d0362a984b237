// The failure of a node: the fence step by step, and where its VMs went.
import type { Node, Vm } from '../api/schema';
import { type Failure, lastRecovery, outcome } from '../model/failures';
import { isDown, isReachable, isRunning, nodeOf, vmState } from '../model/states';
import { useQuery } from '../state/query';
import { nodes, vms, vmsOnNode } from '../state/store';
import { between, clock, count, milliseconds, nameOf, word } from '../text/format';
import { Panel } from './layout';
import { Table } from './table';

const PROOFS: Record<string, string> = {
  power: 'Its BMC reported that the power is off.',
  storage: 'The storage blocks it.',
  lease: 'Its lease expired, and its guard has stopped all VMs.',
};

/** The events of the whole cluster. They are fetched again at once when a fence proceeds. */
export const useAllEvents = () =>
  useQuery(
    'ListEvents',
    {},
    nodes.all.some(isDown) ? 3 : 10,
    nodes.all.map((node) => node.status?.fence?.phase).join(),
  );

/** The node's last failure, unless it has become unreachable again since then. */
export function failureOf(node: Node, failures: Failure[]): Failure | undefined {
  const failure = failures.find((one) => one.node === nameOf(node));
  return isDown(node) && !node.status?.fence ? undefined : failure;
}

/** The VMs that should run, and that are still on a failed node or were taken from it. */
export function affectedBy(node: Node, failure?: Failure): Vm[] {
  const moved = failure?.recoveries.flatMap((one) => vms.get(one.vm) ?? []) ?? [];
  const left = isDown(node) ? vmsOnNode(nameOf(node)) : [];
  return [...new Set([...left, ...moved])].filter((vm) => vm.desired === 'POWER_ON');
}

export function FenceSteps({ node, failure }: { node: Node; failure?: Failure }) {
  const { fence, since } = node.status ?? {};
  const proof = fence?.proof;
  const affected = affectedBy(node, failure);
  const back = fence?.phase === 'FENCE_PHASE_RETURNED';
  const requested = fence?.byPerson && isReachable(node) && !back;
  const steps = [
    {
      title: requested ? 'Requested' : 'Unreachable',
      done: true,
      time: failure?.time ?? since,
      text: requested ? 'An administrator requested the fence.' : 'Its heartbeats stopped.',
    },
    {
      title: 'Fence begins',
      done: fence,
      time: failure?.fenceBegan,
      text: fence?.reason ?? 'The cluster checks whether the node has failed.',
    },
    {
      title: 'Proof',
      done: proof,
      time: proof?.time,
      text: proof
        ? (PROOFS[word(proof.kind, 'PROOF_KIND')] ?? `${proof.by} confirmed that it is off.`)
        : "Its VMs wait until it is certain that it can't write to their disks.",
    },
    {
      title: 'VMs recover',
      done: proof && affected.every(isRunning),
      time: lastRecovery(failure),
      text: outcome(affected),
    },
    {
      title: 'Node returns',
      done: back,
      time: fence?.since,
      text:
        node.spec?.onReturn === 'ON_RETURN_MANUAL'
          ? 'It takes VMs again when you make it ready.'
          : 'It takes VMs again after it has been healthy for a minute.',
    },
  ];
  const current = steps.find((step) => !step.done);
  return (
    <Panel title="The fence, step by step" tools={fence && <span class="faint">fence {fence.epoch} of this node</span>}>
      <ol class="in chain">
        {steps.map((step) => (
          <li class={step.done ? 'done' : ''} aria-current={step === current ? 'step' : undefined}>
            <span class="mono quiet">
              {step.done ? clock(step.time) || 'done' : step === current ? 'waiting' : 'later'}
            </span>
            <b>{step.title}</b>
            <span class="quiet">{step.text}</span>
          </li>
        ))}
      </ol>
    </Panel>
  );
}

export function AffectedVms({ node, failure }: { node: Node; failure?: Failure }) {
  const affected = affectedBy(node, failure);
  const running = new Map(failure?.recoveries.map((one) => [one.vm, one.running]));
  if (!affected.length) return null;
  return (
    <Panel
      title={`Where the VMs of ${nameOf(node)} are`}
      tools={
        <span class="faint">
          {count(affected.length, 'VM')}
          {failure && ` at the failure, ${clock(failure.time)}`}
        </span>
      }
    >
      <Table
        rows={affected}
        id={nameOf}
        empty=""
        columns={(column) => ({
          VM: column.link('vm', nameOf),
          State: column.state(vmState),
          Node: column.link('node', nodeOf),
          'From detection to start': {
            value: (vm) => milliseconds(running.get(nameOf(vm))),
            show: (vm) => between(failure?.time, running.get(nameOf(vm))),
          },
          Note: column.long((vm) => vmState(vm).reason),
        })}
      />
    </Panel>
  );
}
