// Each node as a bar of its memory, with a block for each VM.

import { nodeActions } from '../actions/nodes';
import type { Node, NodeFailure, Vm } from '../api/schema';
import { blockerOf } from '../model/fence-blocker';
import { assignedMib, isDown, isOff, isReachable, nodeState, vmState } from '../model/states';
import { useQuery } from '../state/query';
import { isMissing, outage } from '../state/quorum';
import { cluster, nodes, vmsOnNode } from '../state/store';
import { capital, clock, count, mebibytes, nameOf, some } from '../text/format';
import { Button } from './buttons';
import { Panel, Subject, Tags } from './layout';

/** More blocks would be too narrow to see. The remaining VMs share one block. */
const BLOCKS = 60;

export function rolesOf(name: string): string[] {
  const { leader, primary } = cluster.value;
  return [leader === name ? 'leader' : '', primary?.node === name ? 'primary' : ''].filter(Boolean);
}

function Block({ vm }: { vm: Vm }) {
  const { text, tone } = vmState(vm);
  return (
    <a
      class={`block tone-${tone} ${vm.status?.migratedFrom ? 'away' : ''}`}
      tabIndex={-1}
      href={`/vms/${nameOf(vm)}`}
      style={{ flexGrow: vm.spec?.memoryMib }}
      title={`${nameOf(vm)}: ${text}, ${mebibytes(vm.spec?.memoryMib)}`}
    >
      <span>{nameOf(vm)}</span>
    </a>
  );
}

function Row({ node, free, failure }: { node: Node; free: number; failure?: NodeFailure }) {
  const name = nameOf(node);
  const state = nodeState(node);
  const troubled = (vm: Vm) => Number(vmState(vm).tone !== 'ok');
  const placed = vmsOnNode(name)
    .filter((vm) => !isOff(vm))
    .sort((a, b) => troubled(b) - troubled(a) || Number(b.spec?.memoryMib) - Number(a.spec?.memoryMib));
  const since =
    node.status?.fence?.since ??
    (isMissing(name) && node.status?.reachability === 'REACHABILITY_REACHABLE'
      ? outage.value?.lostTime
      : node.status?.since);
  const rest = placed.slice(BLOCKS);
  const waiting = failure?.waiting ?? [];
  const risk = blockerOf(failure) || (waiting.length > 0 && `${count(waiting.length, 'VM')} would wait`);
  return (
    <li class="host">
      <span class="name">
        <Subject of={`node/${name}`} /> <Tags of={rolesOf(name)} />
      </span>
      {isDown(node) ? (
        <a class="strip dead" href={`/nodes/${name}`}>
          {capital(state.text)} since {clock(since)}
        </a>
      ) : (
        <div>
          <span class="unseen">{count(placed.length, 'VM')}</span>
          <div class="strip" aria-hidden="true">
            {placed.slice(0, BLOCKS).map((vm) => (
              <Block key={nameOf(vm)} vm={vm} />
            ))}
            {rest.length > 0 && (
              <a class="block" tabIndex={-1} href={`/vms?q=node:${name}`} style={{ flexGrow: assignedMib(rest) }}>
                <span>{rest.length} more</span>
              </a>
            )}
            <i style={{ flexGrow: free }} />
          </div>
        </div>
      )}
      <span class="num mono small">{isReachable(node) && mebibytes(free)}</span>
      {state.tone === 'ok' ? (
        <span class={`small wide-only ${risk ? 'warn' : 'quiet'}`} title={some(waiting.map((one) => one.vm ?? ''))}>
          {risk ? `no: ${risk}` : failure && 'yes'}
          {failure?.blocker === 'FENCE_BLOCKER_NO_BMC' && <Button action={nodeActions(node).setBmc} look="plain" />}
        </span>
      ) : (
        <span class={`small wide-only ${state.tone}`}>{state.text}</span>
      )}
    </li>
  );
}

const LEGEND = { running: '', 'not on its home node': 'away', changing: 'tone-busy', waiting: 'tone-warn' };

export function MemoryMap() {
  const plan = useQuery('PlanFailures', {}, 15).data?.nodes;
  // The watch does not report changes of the free memory.
  const listed = useQuery('ListNodes', {}).data?.nodes;
  const freeMib = (node: Node) =>
    Number((listed?.find((one) => nameOf(one) === nameOf(node)) ?? node).memoryFreeMib ?? 0);
  const legend = (
    <div class="legend wide-only">
      {Object.entries(LEGEND).map(([label, look]) => (
        <span>
          <i class={`block ${look}`} />
          {label}
        </span>
      ))}
    </div>
  );
  return (
    <Panel title="Where the VMs run" tools={legend}>
      <ul class="in hosts">
        <li class="host faint small">
          <span>Node</span>
          <span>Memory assigned to VMs</span>
          <span class="num">Free</span>
          <span class="wide-only">Failover possible?</span>
        </li>
        {nodes.all.map((node) => (
          <Row
            key={nameOf(node)}
            node={node}
            free={freeMib(node)}
            failure={plan?.find((one) => one.node === nameOf(node))}
          />
        ))}
      </ul>
    </Panel>
  );
}
