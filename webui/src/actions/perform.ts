// Carries out an action, for one object or for many.
import { call } from '../api/call';
import { asError } from '../api/error';
import type { Task } from '../api/schema';
import { ownTasks, refreshes } from '../state/store';
import { nameOf } from '../text/format';
import type { Action, Context } from './action';
import { buildRequest, changedFields } from './form';

/** Leaves some of the browser's six connections for the page. */
const PARALLEL = 3;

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

export async function perform(action: Action, input: Omit<Context, 'changed'>): Promise<unknown> {
  const request = buildRequest(action, input.values);
  const context = { ...input, changed: changedFields(action, input.values).map((field) => field.path) };
  const send = async (name?: string) => {
    const one = name ? { ...request, name } : request;
    const answer = await (action.run ? action.run(one, context) : call(action.method, one));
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
