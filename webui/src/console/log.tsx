// Follows the log of a VM or a node, as plain text.
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { follow, stream } from '../api/call';
import { asError, hasRule, hasStatus } from '../api/error';
import { fromBase64, pause } from '../api/streams';
import { visible } from '../state/query';

const CHARACTERS_KEPT = 200_000;
const EMPTY = {
  TailVmLog: 'Waiting for output… A guest that does not use its serial console shows only on Screen.',
  TailNodeLog: 'Waiting for output…',
};

// biome-ignore lint/suspicious/noControlCharactersInRegex: these are what is removed.
const plain = (text: string) => text.replace(/\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b-\x1f\x7f-\x9f]/g, '');

/** The last lines of a VM's log. The console works without them, so errors are ignored. */
export async function lastLines(name: string): Promise<string> {
  const parts = [];
  try {
    for await (const { data } of stream('TailVmLog', { name }, AbortSignal.timeout(3000))) parts.push(fromBase64(data));
  } catch {
    return '';
  }
  return plain(await new Blob(parts).text());
}

export function Log({ method, name }: { method: 'TailVmLog' | 'TailNodeLog'; name: string }) {
  const [text, setText] = useState('');
  const [problem, setProblem] = useState('');
  const element = useRef<HTMLPreElement>(null);
  const atEnd = useRef(true);

  async function read(stop: AbortSignal) {
    while (!stop.aborted) {
      const decoder = new TextDecoder();
      let all = '';
      try {
        for await (const { data } of follow(method, { name, lines: 500, follow: true }, stop)) {
          all = (all + decoder.decode(fromBase64(data), { stream: true })).slice(-CHARACTERS_KEPT);
          setText(all);
          setProblem('');
        }
      } catch (error) {
        if (stop.aborted) return;
        if (hasRule(error, 'strict-roles')) return setProblem('With strict roles, the log needs the role operator.');
        setProblem(`\nThe log is not available: ${asError(error).message}`);
        if (hasStatus(error, 403)) return;
      }
      await pause(3000);
    }
  }

  useEffect(() => {
    const stop = new AbortController();
    if (visible.value) read(stop.signal);
    return () => stop.abort();
  }, [name, visible.value]);
  useLayoutEffect(() => {
    if (atEnd.current) element.current?.scrollTo(0, element.current.scrollHeight);
  }, [text, problem]);
  return (
    <pre
      ref={element}
      class="display"
      tabIndex={0}
      onScroll={({ currentTarget: box }) => {
        atEnd.current = box.scrollHeight - box.scrollTop - box.clientHeight < 20;
      }}
    >
      {plain(text) + problem || EMPTY[method]}
    </pre>
  );
}
