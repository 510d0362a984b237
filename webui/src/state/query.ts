// Fetches data that the watch does not carry, again and again while the page is visible.
import { signal } from '@preact/signals';
import { useEffect, useState } from 'preact/hooks';
import { type AnswerOf, call, callAll, type Method, type RequestOf } from '../api/call';
import { asError } from '../api/error';
import { routes } from '../api/schema';
import { forbidden } from './session';
import { leaderMissing, refreshes } from './store';

export interface Query<T> {
  /** The last answer. It stays after an error. */
  data?: T;
  error?: Error;
  /** Why nothing is fetched. */
  note?: string;
}

export const visible = signal(!document.hidden);
document.addEventListener('visibilitychange', () => {
  visible.value = !document.hidden;
});

/**
 * Fetches every `seconds` (0: once), after each action, and when `version` changes. A null request fetches nothing.
 * A request with `pageSize` fetches only the first page.
 */
export function useQuery<M extends Method>(
  method: M,
  request: RequestOf<M> | null,
  seconds = 5,
  version?: unknown,
): Query<AnswerOf<M>> {
  const key = JSON.stringify([method, request]);
  const [state, setState] = useState<Query<AnswerOf<M>> & { key?: string }>({});
  const cached = leaderMissing.value && routes[method].cacheable;
  const note = forbidden(method);
  useEffect(() => {
    if (!request || note || !visible.value) return;
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout>;
    const load = async () => {
      const result = await ('pageSize' in request ? call : callAll)(
        method,
        cached ? { ...request, consistency: 'CONSISTENCY_CACHED' } : request,
        stop.signal,
      ).then(
        (data) => ({ data }),
        (error) => ({ error: asError(error) }),
      );
      if (stop.signal.aborted) return;
      setState((old) => ({ key, data: old.key === key ? old.data : undefined, ...result }));
      if (seconds || 'error' in result) timer = setTimeout(load, (seconds || 5) * 1000);
    };
    load();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [key, note, cached, seconds, version, visible.value, refreshes.value]);
  if (state.key === key) return state;
  return { note: note ?? (leaderMissing.value && !cached ? 'Waiting for a leader.' : undefined) };
}
