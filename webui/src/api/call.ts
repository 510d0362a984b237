// Typed calls of the HTTP API.
import { signal } from '@preact/signals';
import { ApiError, fetchOk, hasStatus } from './error';
import { type Methods, routes, type Task, type WhoAmIResponse } from './schema';
import { pause, records, toBase64 } from './streams';

export type Method = keyof Methods;
export type RequestOf<M extends Method> = Methods[M]['request'];
export type AnswerOf<M extends Method> = Methods[M]['answer'];

/** Who is signed in. Null: nobody. Undefined: not known yet. */
export const caller = signal<WhoAmIResponse | null | undefined>(undefined);

const WRITE_ATTEMPTS = 3;
const PATIENCE = 120_000;

async function send(method: Method, request: object, accept: string, signal?: AbortSignal): Promise<Response> {
  const { verb, path } = routes[method];
  const fields = new Map(Object.entries(request).filter(([, value]) => value !== undefined));
  let url = path.replace(/\{(\w+)\}/g, (_, name: string) => {
    const value = fields.get(name);
    fields.delete(name);
    return encodeURIComponent(value);
  });
  const headers = new Headers({ Accept: accept });
  let body: string | undefined;
  if (verb !== 'GET' && verb !== 'DELETE') {
    body = JSON.stringify(Object.fromEntries(fields));
    headers.set('Content-Type', 'application/json');
  } else if (fields.size) url += `?${new URLSearchParams([...fields])}`;
  // With this key, the cluster carries out a repeated write only once.
  const repeatable = routes[method].idempotent;
  if (repeatable)
    headers.set('Idempotency-Key', toBase64(crypto.getRandomValues(new Uint8Array(24))).replace(/\W/g, ''));
  for (let attempt = 1; ; attempt++) {
    try {
      return await fetchOk(url, { method: verb, headers, body, signal });
    } catch (error) {
      // ChangePassword also answers 401 to a wrong old password.
      if (hasStatus(error, 401) && method !== 'ChangePassword') caller.value = null;
      if (!repeatable || !hasStatus(error, 0, 503) || attempt === WRITE_ATTEMPTS) throw error;
      await pause(1000);
    }
  }
}

export async function call<M extends Method>(
  method: M,
  request: RequestOf<M>,
  signal?: AbortSignal,
): Promise<AnswerOf<M>> {
  return (await send(method, request, 'application/json', signal)).json();
}

/** Like `call`, but joins all pages of a list. */
export async function callAll<M extends Method>(method: M, request: RequestOf<M>, signal?: AbortSignal) {
  const whole: Record<string, unknown> = {};
  let pageToken: unknown;
  do {
    const page = (await call(method, { ...request, pageToken }, signal)) as Record<string, unknown>;
    for (const [key, value] of Object.entries(page)) {
      const before = whole[key];
      whole[key] = Array.isArray(before) ? before.concat(value) : value;
    }
    pageToken = page.nextPageToken;
  } while (pageToken);
  return whole as AnswerOf<M>;
}

export async function* stream<M extends Method>(
  method: M,
  request: RequestOf<M>,
  signal?: AbortSignal,
): AsyncGenerator<AnswerOf<M>> {
  for await (const lines of records(await send(method, request, 'application/x-ndjson', signal), '\n')) {
    for (const line of lines.filter((one) => one.trim())) {
      const message = JSON.parse(line);
      if (message.error) throw new ApiError(0, message.error);
      yield message;
    }
  }
}

/** Repeats a call while the cluster does not answer, as during an election. It must be safe to repeat. */
export async function patiently<T>(attempt: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  const deadline = Date.now() + PATIENCE;
  for (;;) {
    signal?.throwIfAborted();
    try {
      return await attempt();
    } catch (error) {
      if (!hasStatus(error, 0, 503, 504) || Date.now() > deadline) throw error;
    }
    await pause(1000);
  }
}

/** Waits for the end of a task, or until it is at `stage`. Throws if it fails or is cancelled. */
export async function finish(started: Task, stage?: string): Promise<void> {
  let task = started;
  while (task.state === 'TASK_STATE_RUNNING') {
    if (stage && task.stage === stage) return;
    await pause(300);
    task = await patiently(() => call('GetTask', { name: started.meta?.name }));
  }
  if (task.state !== 'TASK_STATE_SUCCEEDED') throw new Error(task.message || 'The task was cancelled');
}
