// Finds in the cluster's events which nodes were fenced, and where their VMs went.
import type { Event, Vm } from '../api/schema';
import { count, milliseconds, number } from '../text/format';
import { isRunning } from './states';

export interface Recovery {
  vm: string;
  to: string;
  /** When the VM ran again. */
  running?: string;
}

export interface Failure {
  node: string;
  /** When the node became unreachable, or else when it was fenced. */
  time?: string;
  fenceBegan?: string;
  fenced?: string;
  recoveries: Recovery[];
}

/** Both lists are sorted newest first. */
export function findFailures(events: Event[] = []): Failure[] {
  const failures: Failure[] = [];
  const silent = new Map<string, string | undefined>();
  const recovering = new Map<string, Recovery>();
  const isVm = (event: Event) => Number(event.subject?.startsWith('vm/'));
  // A fence and the placements that follow from it can have the same time.
  const ordered = [...events]
    .reverse()
    .sort((a, b) => milliseconds(a.time) - milliseconds(b.time) || isVm(a) - isVm(b));
  for (const { subject = '', incident, fromNode, toNode: to, topic, time } of ordered) {
    const [kind, name = ''] = subject.split('/');
    if (kind === 'node') {
      const open = failures.find((one) => one.node === name && !one.fenced);
      if (incident === 'INCIDENT_UNREACHABLE') silent.set(name, time);
      else if (incident === 'INCIDENT_REACHABLE') silent.delete(name);
      else if (incident === 'INCIDENT_FENCE_CANCELLED' && open) failures.splice(failures.indexOf(open), 1);
      else if (incident === 'INCIDENT_FENCE_BEGAN' || incident === 'INCIDENT_FENCED') {
        const failure: Failure = open ?? {
          node: name,
          time: silent.get(name) ?? time,
          fenceBegan: time,
          recoveries: [],
        };
        if (!open) failures.unshift(failure);
        if (incident === 'INCIDENT_FENCED') failure.fenced = time;
      }
    } else if (kind === 'vm') {
      const pending = recovering.get(name);
      if (to) {
        const recovery = { vm: name, to };
        failures.find((one) => one.node === fromNode)?.recoveries.push(recovery);
        recovering.set(name, recovery);
      } else if (topic === 'power') recovering.delete(name);
      else if (pending && incident === 'INCIDENT_RUNNING') pending.running ??= time;
    }
  }
  return failures;
}

/** When the last VM ran again. */
export const lastRecovery = (failure?: Failure) =>
  failure?.recoveries.flatMap((one) => one.running ?? []).sort((a, b) => milliseconds(b) - milliseconds(a))[0];

/** A sentence about the VMs that were on a failed node and should run. */
export function outcome(affected: Vm[]): string {
  const running = affected.filter(isRunning).length;
  if (!affected.length) return 'No VM is waiting for it.';
  if (affected.length === 1) return running ? 'Its VM is running on another node.' : 'Its VM is not recovered yet.';
  if (!running) return `Its ${count(affected.length, 'VM')} are not recovered yet.`;
  if (running === affected.length) return `Its ${count(running, 'VM')} are running on other nodes.`;
  return `${number(running)} of its ${count(affected.length, 'VM')} ${running === 1 ? 'is' : 'are'} running on other nodes.`;
}
