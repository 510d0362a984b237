// The failure of a node: the fence step by step, and where its VMs went.
import type { Incident, Node } from '../api/schema';
import { isReachable, nodeOf, vmState } from '../model/states';
import { vms } from '../state/store';
import { between, clock, count, milliseconds, word } from '../text/format';
import { Panel } from './layout';
import { Table } from './table';

const PROOFS: Record<string, string> = {
  power: 'Its BMC reported that the power is off.',
  storage: 'The storage blocks it.',
  lease: 'Its lease expired, and its guard has stopped all VMs.',
};

export function FenceSteps({ node, incident }: { node: Node; incident?: Incident }) {
  const { fence, since } = node.status ?? {};
  const proof = fence?.proof;
  const affected = incident?.vms ?? [];
  const waiting = affected.filter(({ fate }) => fate === 'VM_FATE_UNKNOWN' || fate === 'VM_FATE_DOWN');
  const restarts = affected.flatMap((vm) => vm.restartTime ?? []).sort((a, b) => milliseconds(a) - milliseconds(b));
  const back = fence?.phase === 'FENCE_PHASE_RETURNED';
  const requested = fence?.byPerson && isReachable(node) && !back;
  const steps = [
    {
      title: requested ? 'Requested' : 'Unreachable',
      done: true,
      time: incident?.startTime ?? since,
      text: requested ? 'An administrator requested the fence.' : 'Its heartbeats stopped.',
    },
    {
      title: 'Fence begins',
      done: fence,
      time: proof ? undefined : fence?.since,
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
      done: proof && !waiting.length,
      time: restarts.at(-1),
      text: waiting.length ? `${count(waiting.length, 'VM')} must start on other nodes.` : 'No VM is waiting for it.',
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

/** The VMs of a node's incident, as they are now. */
export function AffectedVms({ incident }: { incident: Incident }) {
  const rows = (incident.vms ?? []).flatMap((then) => {
    const now = vms.get(then.name) ?? vms.all.find((vm) => vm.meta?.uid === then.uid);
    return now ? { ...now, restartTime: then.restartTime } : [];
  });
  if (incident.kind !== 'INCIDENT_KIND_NODE' || !rows.length) return null;
  return (
    <Panel
      title={`Where the VMs of ${incident.nodes?.[0]} are`}
      tools={
        <span class="faint">
          {count((incident.vms?.length ?? 0) + (incident.moreVms ?? 0), 'VM')} when it failed at{' '}
          {clock(incident.startTime)}
        </span>
      }
    >
      <Table
        rows={rows}
        id={(vm) => vm.meta?.uid}
        empty=""
        columns={(column) => ({
          VM: column.link('vm', (vm) => vm.meta?.name),
          State: column.state(vmState),
          Node: column.link('node', nodeOf),
          'Restarted after': {
            value: (vm) => milliseconds(vm.restartTime),
            show: (vm) => between(incident.startTime, vm.restartTime),
          },
          Note: column.long((vm) => vmState(vm).reason),
        })}
      />
    </Panel>
  );
}
