// The states of VMs, nodes, volumes and tasks as a word, a tone and a reason.
import type { Node, Task, Vm, Volume } from '../api/schema';
import { isMissing } from '../state/quorum';
import { age, nameOf, some, sum, word } from '../text/format';
import { shortId } from './backups';

export type Tone = 'ok' | 'off' | 'busy' | 'warn' | 'bad';
export interface Condition {
  text: string;
  tone: Tone;
  reason?: string;
}

const TONES: Record<string, Tone> = {
  running: 'ok',
  ready: 'ok',
  succeeded: 'ok',
  stopped: 'off',
  disabled: 'off',
  cancelled: 'off',
  pending: 'warn',
  waiting: 'warn',
  backoff: 'warn',
  failed: 'bad',
  blocked: 'bad',
  unknown: 'bad',
};
const condition = (text: string, reason?: string): Condition => ({ text, reason, tone: TONES[text] ?? 'busy' });

export const nodeOf = (vm: Vm) => vm.status?.placement?.node ?? '';
export const isRunning = (vm: Vm) =>
  vm.status?.phase === 'VM_PHASE_RUNNING' || vm.status?.phase === 'VM_PHASE_MIGRATING';
export const isOff = (vm: Vm) => vm.status?.phase === 'VM_PHASE_STOPPED' || vm.status?.phase === 'VM_PHASE_FAILED';
/** In seconds. A live migration does not reset it. */
export function uptime(vm: Vm): number | undefined {
  const observed = vm.status?.observed;
  return isRunning(vm) && observed?.phase === 'VM_PHASE_RUNNING' ? age(observed.since) : undefined;
}
export const assignedMib = (vms: Vm[]) => sum(vms, (vm) => (isOff(vm) ? 0 : vm.spec?.memoryMib));
export const isReachable = (node: Node) =>
  node.status?.reachability === 'REACHABILITY_REACHABLE' && !isMissing(nameOf(node));
/** It is the note with this name. */
export const descriptionOf = (vm: Vm) => vm.spec?.meta?.description ?? '';
export const isDown = (node: Node) => nodeState(node).tone === 'bad';

export function vmState({ status, desired }: Vm): Condition {
  if (status?.waits) return condition('waiting', status.waits.reason);
  const phase = word(status?.phase, 'VM_PHASE');
  if (phase === 'stopped' && desired === 'POWER_DISABLED') return condition('disabled');
  if (phase === 'running' && isMissing(status?.placement?.node))
    return condition('unknown', 'its node does not answer');
  const pending = some(
    status?.pendingSettings?.map((setting) => setting.name ?? ''),
    3,
  );
  const note = status?.migration
    ? `to ${status.migration.to}`
    : status?.restartPending
      ? `needs a restart to apply changes${pending && `: ${pending}`}`
      : '';
  return condition(phase, status?.reason || note);
}

export function nodeState(node: Node): Condition {
  const { status, spec } = node;
  const fence = word(status?.fence?.phase, 'FENCE_PHASE');
  if (fence) return { text: fence, tone: fence === 'returned' ? 'busy' : 'bad', reason: status?.fence?.reason };
  if (isMissing(nameOf(node))) return { text: 'unreachable', tone: 'bad', reason: 'it is missing from the quorum' };
  if (status?.reachability === 'REACHABILITY_NEVER_SEEN') return { text: 'never seen', tone: 'off' };
  if (status?.leaving) return { text: isReachable(node) ? 'shutting down' : 'shut down', tone: 'warn' };
  if (spec?.maintenance)
    return { text: 'in maintenance', tone: 'warn', reason: isReachable(node) ? '' : 'it is unreachable' };
  if (!isReachable(node)) return { text: 'unreachable', tone: 'bad' };
  if (status?.problem) return { text: 'unable to run VMs', tone: 'warn', reason: status.problem };
  return spec?.schedulable ? condition('ready') : { text: 'not schedulable', tone: 'off' };
}

export function volumeState({ status }: Volume): Condition {
  const phase = word(status?.phase, 'VOLUME_PHASE');
  if (phase !== 'ready' || !status?.overlay) return condition(phase, status?.reason);
  const { backup, repository } = status.overlay;
  return condition('restoring', status.reason || `It still reads from backup ${shortId(backup)} in ${repository}.`);
}

export function taskState({ state }: Task): Condition {
  return state === 'TASK_STATE_RUNNING' ? { text: 'running', tone: 'busy' } : condition(word(state, 'TASK_STATE'));
}
