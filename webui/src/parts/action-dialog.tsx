// Opens the one dialog for all actions. It comes back after the next sign-in if the session ends.

import { computed, signal } from '@preact/signals';
import type { Action } from '../actions/action';
import { withUids } from '../actions/namesakes';
import { perform } from '../actions/perform';
import { obstacleOf } from '../actions/permission';
import { asError } from '../api/error';
import { ActionForm } from './action-form';
import type { Outcome } from './form-state';

const opened = signal<{ action: Action; outcome: Outcome; id: symbol } | undefined>(undefined);
const open = (action: Action, outcome: Outcome = {}) => {
  opened.value = { action: withUids(action), outcome, id: Symbol() };
};

export const openAction = computed(() => opened.value?.action);

/** Opens the action's form. If there is nothing to ask, carries it out. */
export async function begin(action: Action) {
  if (action.prepare && !obstacleOf(action))
    return open(await action.prepare().catch((error) => ({ ...action, obstacle: asError(error).message })));
  if (action.fields?.length || action.confirm || obstacleOf(action)) return open(action);
  try {
    const answer = await perform(action, { values: {}, progress() {} });
    if (action.result) open(action, { result: action.result(answer) });
  } catch (error) {
    open(action, { error: asError(error) });
  }
}

export function ActionDialog() {
  if (!opened.value) return null;
  const { action, outcome, id } = opened.value;
  const close = () => {
    if (opened.value?.id === id) opened.value = undefined;
  };
  return <ActionForm key={id} action={action} first={outcome} close={close} />;
}
