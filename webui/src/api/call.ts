// Typed calls of the HTTP API.
import { signal } from '@preact/signals';
import { fetchOk, hasStatus, isTemporary, streamError } from './error';
import { dataOf, events } from './events';
import { type Methods, routes, type Task, type WhoAmIResponse } from './schema';
import { pause, records, texts, toBase64 } from './streams';

export type Method = keyof Methods;
export type RequestOf<M extends Method> = Methods[M]['request'];
export type AnswerOf<M extends Method> = Methods[M]['answer'];

/** Who is signed in. Null: nobody. Undefined: not known yet. */
export const caller = signal<WhoAmIResponse | null | undefined>(undefined);

/** Who was signed in when the session ended, and what ended it. */
export const ended = signal<{ identity?: string; reason: string } | undefined>(undefined);

export function endSession(reason: string) {
  if (caller.value) ended.value = { identity: caller.value.identity, reason };
  caller.value = null;
}

/** Waits until somebody is signed in. */
export async function signedIn(stop?: AbortSignal) {
  do await pause(500);
  while (!caller.value && !stop?.aborted);
}

const WRITE_ATTEMPTS = 3;
const PATIENCE = 120_000;

function encode(method: Method, request: object): { url: string; body?: string } {
  const { verb, path } = routes[method];
  const fields = new Map(Object.entries(request).filter(([, value]) => value !== undefined));
  const url = path.replace(/\{(\w+)\}/g, (_, name: string) => {
    const value = fields.get(name);
    fields.delete(name);
    return encodeURIComponent(value);
  });
  if (verb !== 'GET' && verb !== 'DELETE') return { url, body: JSON.stringify(Object.fromEntries(fields)) };
  return { url: fields.size ? `${url}?${new URLSearchParams([...fields])}` : url };
}

async function send(method: Method, request: object, accept: string, signal?: AbortSignal): Promise<Response> {
  const { url, body } = encode(method, request);
  const session = caller.peek();
  const headers = new Headers({ Accept: accept });
  if (body) headers.set('Content-Type', 'application/json');
  // With this key, the cluster carries out a repeated write only once.
  const repeatable = routes[method].idempotent;
  if (repeatable)
    headers.set('Idempotency-Key', toBase64(crypto.getRandomValues(new Uint8Array(24))).replace(/\W/g, ''));
  for (let attempt = 1; ; attempt++) {
    try {
      return await fetchOk(url, { method: routes[method].verb, headers, body, signal });
    } catch (error) {
      // ChangePassword also answers 401 to a wrong old password. A late answer must not end the next session.
      if (hasStatus(error, 401) && method !== 'ChangePassword' && session === caller.peek())
        endSession((error as Error).message);
      if (!repeatable || !hasStatus(error, 0, 502, 503) || attempt === WRITE_ATTEMPTS) throw error;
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
  const response = await send(method, request, 'application/x-ndjson', signal);
  for await (const lines of records(texts(response), '\n', true)) {
    for (const line of lines.filter((one) => one.trim())) {
      const message = JSON.parse(line);
      if (message.error) throw streamError(message.error);
      yield message;
    }
  }
}

/** Like `stream`, for one that has no end. */
export async function* follow<M extends Method>(
  method: M,
  request: RequestOf<M>,
  signal: AbortSignal,
): AsyncGenerator<AnswerOf<M>> {
  for await (const frames of events(encode(method, request).url, signal)) {
    for (const frame of frames) {
      const message = dataOf<AnswerOf<M>>(frame);
      if (message) yield message;
    }
  }
}

/** Repeats a call while the cluster does not answer, or after the next sign-in. It must be safe to repeat. */
export async function patiently<T>(attempt: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  const deadline = Date.now() + PATIENCE;
  for (;;) {
    signal?.throwIfAborted();
    try {
      return await attempt();
    } catch (error) {
      if (hasStatus(error, 401)) await signedIn(signal);
      else if (!isTemporary(error) || Date.now() > deadline) throw error;
    }
    await pause(1000);
  }
}

/** Waits for the end of a task, or until it is at `stage`. Throws if it fails or is cancelled. */
export async function finish(started: Task, stage?: string, signal?: AbortSignal): Promise<void> {
  let task = started;
  while (task.state === 'TASK_STATE_RUNNING') {
    if (stage && task.stage === stage) return;
    await pause(300);
    task = await patiently(() => call('GetTask', { name: started.meta?.name }), signal);
  }
  if (task.state !== 'TASK_STATE_SUCCEEDED') throw new Error(task.message || 'The task was cancelled');
}
