// What all actions for a selection of VMs share: the dialog's heading, and the command that repeats itself.
import { count, some } from '../text/format';
import type { Action } from './action';

const NAMES_SHOWN = 8;

/** "web1" or "3 VMs". */
export const selectionText = (names: string[]): string => (names.length > 1 ? count(names.length, 'VM') : names.join());

export function forSelection(names: string[], verb: string, confirm = ''): Pick<Action, 'names' | 'title' | 'confirm'> {
  return {
    names,
    title: `${verb} ${selectionText(names)}`,
    confirm: names.length > 1 ? `${some(names, NAMES_SHOWN)}. ${confirm}` : confirm,
  };
}

/** For a `pvc` command that takes only one VM, as its first argument. */
export const commandForEach = (names: string[], command: string): string =>
  names.length > 1 ? `printf '%s\\n' ${names.join(' ')} | xargs -I{} ${command} {}` : `${command} ${names.join()}`;
