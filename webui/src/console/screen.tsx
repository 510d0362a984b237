// A VM's screen. The guest keeps the keyboard through menus, dialogs, restarts and migrations, until the user leaves.
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Vm } from '../api/schema';
import { nodeOf } from '../model/states';
import { openAction } from '../parts/action-dialog';
import { Popup } from '../parts/popup';
import { count, nameOf } from '../text/format';
import { connect, type Link, leaves } from './connection';
import { isTouch, Keyboard } from './keyboard';
import { combination, type Stroke } from './keystrokes';
import { Paste } from './paste';
import { DROPPED, NOT_LOADED, Remark, useKeyQueue } from './status';

/** Those that a browser or its system keeps, and those that phones lack. */
const KEYS = (
  'Ctrl+Alt+Del Ctrl+Alt+F1 Ctrl+Alt+F2 Ctrl+Alt+F7 Alt+Tab Alt+F4 Windows Print Ctrl+C Ctrl+D Ctrl+W ' +
  'Esc Tab Up Down Left Right F2 F8 F12'
).split(' ');
/** For each key event, in milliseconds. QEMU passes one on every 10, and drops what does not fit into its queue. */
const PACE = 15;
/** A longer wait is worth a remark. */
const WAITING_SHOWN = 20;

export function Screen({ vm, obstacle }: { vm: Vm; obstacle?: string }) {
  const picture = useRef<HTMLDivElement>(null);
  const field = useRef<HTMLTextAreaElement>(null);
  const exit = useRef<HTMLButtonElement>(null);
  /** The user has not left the screen by its keys. */
  const wanted = useRef(true);
  const [vnc, setVnc] = useState<typeof import('./vnc') | undefined>(undefined);
  const [link, report] = useState<Link>({ state: 'connecting…' });
  const [queue, { waiting, dropped }] = useKeyQueue<Stroke[]>();
  const [menu, setMenu] = useState<HTMLElement | null>(null);
  const [pasting, setPasting] = useState(false);
  const [text, setText] = useState('');
  const [refusal, setRefusal] = useState('');

  function enter() {
    wanted.current = true;
    field.current?.focus({ preventScroll: true });
  }
  /** On a phone, that would open the keyboard. */
  const enterUnlessTouch = () => isTouch() || enter();
  function takeKeys() {
    const isBusy = document.querySelector('dialog, .menu') || document.activeElement?.matches('input, select');
    if (wanted.current && !isBusy) enterUnlessTouch();
  }
  function type(characters: Stroke[][]) {
    setRefusal('');
    queue.push(characters, (strokes) => strokes.length * PACE);
  }
  function send(keys: string) {
    type([combination(keys)]);
    setMenu(null);
    enterUnlessTouch();
  }

  useEffect(() => {
    import('./vnc').then(setVnc, () => report(NOT_LOADED));
  }, []);
  useEffect(() => {
    const parent = picture.current;
    if (!vnc || !parent || obstacle) return;
    const path = `/api/v1/vms/${nameOf(vm)}/screen`;
    const end = connect(path, { attach: (socket) => vnc.attach(parent, socket, queue), report, persistent: true });
    return () => {
      queue.connect(undefined);
      end();
    };
  }, [vnc, nodeOf(vm), Boolean(obstacle)]);
  // A dialog that closes and a page that opens move the focus in the same drawing.
  useLayoutEffect(() => queueMicrotask(takeKeys), [link.state, obstacle, pasting, menu, openAction.value]);

  return (
    <>
      <div
        class="display"
        onKeyDownCapture={(event) => {
          if (leaves(event, exit.current)) wanted.current = false;
        }}
        onMouseDownCapture={(event) => {
          if ((event.target as Element).closest('.remark')) return;
          event.preventDefault();
          enterUnlessTouch();
        }}
      >
        <div class="guest">
          <div ref={picture} class="picture" />
          <Keyboard
            field={field}
            forward={(stroke) => queue.push([[stroke]])}
            type={type}
            refuse={(error) => setRefusal(`${error.message} Choose the guest's layout under Paste.`)}
          />
        </div>
        <Remark
          lines={[
            obstacle ?? link.reason,
            dropped && DROPPED,
            refusal,
            waiting > WAITING_SHOWN && `${count(waiting, 'key')} left to type.`,
          ]}
        >
          {waiting > WAITING_SHOWN && (
            <button
              type="button"
              onClick={() => {
                queue.clear();
                enterUnlessTouch();
              }}
            >
              Stop typing
            </button>
          )}
        </Remark>
      </div>
      <footer>
        <button ref={exit} type="button" aria-keyshortcuts="c" onClick={enter}>
          Type here
        </button>
        <button type="button" onClick={() => setPasting(true)}>
          Paste
        </button>
        <button type="button" aria-expanded={Boolean(menu)} onClick={(event) => setMenu(event.currentTarget)}>
          Keys
        </button>
        <button type="button" class="wide-only" onClick={() => send('Ctrl+Alt+Del')}>
          Send Ctrl+Alt+Del
        </button>
        <span class="wide-only">Ctrl+] leaves</span>
        <span class="grow num">{obstacle ? 'waiting' : link.state}</span>
      </footer>
      {menu && (
        <Popup label="Keys" anchor={menu} close={() => setMenu(null)}>
          {KEYS.map((keys) => (
            <button type="button" onClick={() => send(keys)}>
              {keys}
            </button>
          ))}
        </Popup>
      )}
      {pasting && (
        <Paste
          text={text}
          setText={setText}
          type={(characters) => {
            wanted.current = true;
            type(characters);
          }}
          close={() => setPasting(false)}
        />
      )}
    </>
  );
}
