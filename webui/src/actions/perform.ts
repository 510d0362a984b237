// Carries out an action, for one object or for many.
import { call } from '../api/call';
import { asError, hasStatus } from '../api/error';
import type { Task } from '../api/schema';
import { ownTasks, refreshes } from '../state/store';
import { nameOf } from '../text/format';
import type { Action, Context, Values } from './action';
import { Conflict, rebase } from './conflict';
import { buildRequest, changedFields, initialValues } from './form';
import { refuseNamesake } from './namesakes';

/** Leaves some of the browser's six connections for the page. */
const PARALLEL = 3;
/** The revision of an object also changes with its state. */
const EDIT_ATTEMPTS = 4;

/** An action has failed for some of its objects. */
export class PartialFailure extends Error {
  constructor(
    readonly errors: Map<string, Error>,
    total: number,
  ) {
    super(`This failed for ${errors.size} of ${total}.`);
  }
}

/** Remembers a task, so that its failure is shown. Ignores other answers. */
export function track(answer: unknown) {
  const task = answer as Task | undefined;
  if (task?.state?.startsWith('TASK_STATE')) ownTasks.value = [...ownTasks.value, nameOf(task)];
}

type Input = Omit<Context, 'changed'>;

/** `base` has the values with which the form was opened. */
export async function perform(action: Action, input: Input, base: Values = initialValues(action)): Promise<unknown> {
  if (!action.latest) return carryOut(action, input);
  // Text that can't be read is refused before it is merged.
  buildRequest(action, input.values);
  for (let attempt = 1; ; attempt++) {
    const latest = await action.latest();
    const rebased = rebase(latest, base, input.values);
    if (rebased.clashes.length) throw new Conflict(latest, rebased);
    try {
      return await carryOut(latest, { ...input, values: rebased.values });
    } catch (error) {
      if (!hasStatus(error, 412) || attempt === EDIT_ATTEMPTS) throw error;
    }
  }
}

async function carryOut(action: Action, input: Input): Promise<unknown> {
  input.signal?.throwIfAborted();
  const request = buildRequest(action, input.values);
  const context = { ...input, changed: changedFields(action, input.values).map((field) => field.path) };
  const send = async (name?: string) => {
    if (action.uids) await refuseNamesake(action, name, context.signal);
    const one = name ? { ...request, ...(action.naming?.(name) ?? { name }) } : request;
    const answer = await (action.run ? action.run(one, context) : call(action.method, one, context.signal));
    track(answer);
    return answer;
  };
  try {
    const { names = [] } = action;
    return await (names.length > 1 ? sendAll(names, send, context) : send(names[0]));
  } finally {
    refreshes.value++;
  }
}

async function sendAll(names: string[], send: (name: string) => Promise<unknown>, context: Context) {
  const errors = new Map<string, Error>();
  const queue = names.values();
  let done = 0;
  const worker = async () => {
    for (const name of queue) {
      if (context.signal?.aborted) return;
      await send(name).catch((error) => errors.set(name, asError(error)));
      context.progress(`${++done} of ${names.length}`);
    }
  };
  await Promise.all(Array.from({ length: PARALLEL }, worker));
  if (errors.size) throw new PartialFailure(errors, names.length);
}
