// A confirmation holds only for the VMs and volumes that had the names when its dialog was opened.
import { call } from '../api/call';
import { vms, volumes } from '../state/store';
import type { Action } from './action';
import { subjectsOf } from './permission';

function uidOf(subject: string): string | undefined {
  const [kind, name] = subject.split('/');
  return (kind === 'vm' ? vms : kind === 'volume' ? volumes : undefined)?.get(name)?.meta?.uid;
}

export function withUids(action: Action): Action {
  if (!action.typed) return action;
  return { ...action, uids: new Map(subjectsOf(action).map((subject) => [subject, uidOf(subject)])) };
}

/** Asks the cluster, because the watch may be behind. `vm` is one of the action's `names`. */
export async function refuseNamesake(action: Action, vm?: string, signal?: AbortSignal) {
  const [subject = ''] = vm ? [`vm/${vm}`] : subjectsOf(action);
  const uid = action.uids?.get(subject);
  if (!uid) return;
  const [kind, name] = subject.split('/');
  const { meta } = await (kind === 'vm' ? call('GetVm', { name }, signal) : call('GetVolume', { name }, signal));
  if (meta?.uid !== uid) throw new Error(`${name} was replaced since this dialog was opened. Nothing was changed.`);
}
