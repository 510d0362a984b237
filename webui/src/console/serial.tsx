// A VM's serial console. Only one user can have it, so this shows its output, and connects only when asked.
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Vm } from '../api/schema';
import { nodeOf } from '../model/states';
import { nameOf } from '../text/format';
import { connect, type Link, leaves } from './connection';
import { Log, lastLines } from './log';
import { DROPPED, NOT_LOADED, Remark, useKeyQueue } from './status';
import type { openTerminal } from './terminal';

type Props = { vm: Vm; obstacle?: string };

/** The gateway takes 64 KiB in a message. */
const PIECE = 16_384;
const CONTROLS: Record<string, string> = { Enter: '\r', Backspace: '\x7f', Tab: '\t', Escape: '\x1b' };

function sendText(socket: WebSocket, text: string) {
  const data = new TextEncoder().encode(text);
  for (let at = 0; at < data.length; at += PIECE) socket.send(data.subarray(at, at + PIECE));
}

function Connected({ vm, obstacle }: Props) {
  const name = nameOf(vm);
  const guest = useRef<HTMLDivElement>(null);
  const exit = useRef<HTMLButtonElement>(null);
  const [terminal, setTerminal] = useState<ReturnType<typeof openTerminal> | undefined>(undefined);
  const [link, report] = useState<Link>({ state: 'connecting…' });
  const [reconnects, setReconnects] = useState(0);
  const [queue, { dropped }] = useKeyQueue<string>();

  useLayoutEffect(() => {
    let created: typeof terminal;
    guest.current?.focus();
    Promise.all([import('./terminal'), lastLines(name)]).then(
      ([{ openTerminal }, earlier]) => {
        if (!guest.current?.isConnected) return;
        created = openTerminal(guest.current, earlier, (text) => queue.push([text]));
        if (document.activeElement === guest.current) created.focus();
        setTerminal(created);
      },
      () => report(NOT_LOADED),
    );
    return () => created?.dispose();
  }, []);
  useEffect(() => {
    if (!terminal || obstacle) return;
    let current: WebSocket;
    const end = connect(`/api/v1/vms/${name}/console`, {
      attach(socket) {
        current = socket;
        socket.onmessage = ({ data }) => terminal.write(data);
      },
      report(news) {
        queue.connect(news.state === 'connected' ? (text) => sendText(current, text) : undefined);
        report(news);
      },
    });
    return () => {
      queue.connect(undefined);
      end();
    };
  }, [terminal, reconnects, nodeOf(vm), Boolean(obstacle)]);

  function onKey(event: KeyboardEvent) {
    if (leaves(event, exit.current) || event.target !== guest.current || event.ctrlKey || event.metaKey) return;
    // The terminal is still loading.
    const text = event.key.length === 1 ? event.key : CONTROLS[event.key];
    if (!text) return;
    event.preventDefault();
    queue.push([text]);
  }
  const closed = !obstacle && link.state === 'closed';
  function enter() {
    if (closed) setReconnects(reconnects + 1);
    (terminal ?? guest.current)?.focus();
  }

  return (
    <>
      <div class="display" onKeyDownCapture={onKey}>
        <div ref={guest} class="guest" tabIndex={-1} />
        <Remark lines={[obstacle ?? link.reason, dropped && DROPPED]} />
      </div>
      <footer>
        <button ref={exit} type="button" aria-keyshortcuts="c" onClick={enter}>
          {closed ? 'Connect again' : 'Type here'}
        </button>
        <span class="wide-only">Ctrl+] leaves the console</span>
        <span class="grow num">{obstacle ? 'waiting' : link.state}</span>
      </footer>
    </>
  );
}

export function Serial({ vm, obstacle }: Props) {
  const [wanted, setWanted] = useState(false);
  if (wanted) return <Connected vm={vm} obstacle={obstacle} />;
  if (obstacle) return <p class="display">{obstacle}</p>;
  return (
    <>
      <Log key={nodeOf(vm)} method="TailVmLog" name={nameOf(vm)} />
      <footer>
        <button type="button" aria-keyshortcuts="c" onClick={() => setWanted(true)}>
          Connect to type
        </button>
        <span class="wide-only">This disconnects anyone else who uses the console</span>
        <span class="grow num">read-only</span>
      </footer>
    </>
  );
}
