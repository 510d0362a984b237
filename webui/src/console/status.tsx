// What a console says about its connection and about the input that waits.
import type { ComponentChildren } from 'preact';
import { useEffect, useMemo, useState } from 'preact/hooks';
import { capital } from '../text/format';
import type { Link } from './connection';
import { KeyQueue, type QueueState } from './key-queue';

export const NOT_LOADED: Link = { state: 'closed', reason: 'The console could not be loaded. Reload the page.' };

export function useKeyQueue<T>(): [KeyQueue<T>, QueueState] {
  const [state, setState] = useState<QueueState>({ waiting: 0, dropped: false });
  const queue = useMemo(
    () =>
      new KeyQueue<T>((now) =>
        setState((old) => (old.waiting === now.waiting && old.dropped === now.dropped ? old : now)),
      ),
    [],
  );
  useEffect(() => () => queue.clear(), []);
  return [queue, state];
}

/** It lies over the display. */
export function Remark({ lines, children }: { lines: (string | false | undefined)[]; children?: ComponentChildren }) {
  const text = lines.flatMap((line) => (line ? capital(line) : [])).join(' ');
  return (
    <p class="remark line" role="status" hidden={!text}>
      <span class="grow">{text}</span>
      {children}
    </p>
  );
}

export const DROPPED = 'What you typed without a connection was not sent.';
