// The panel with a VM's serial console, screen and log.

import { useEffect, useRef, useState } from 'preact/hooks';
import { reserved } from '../actions/permission';
import type { Vm } from '../api/schema';
import { isRunning, nodeOf } from '../model/states';
import { parameter, setParameter } from '../state/route';
import { hasRole } from '../state/session';
import { capital, nameOf } from '../text/format';
import { connect, type Viewer } from './connection';
import { Log, lastLines } from './log';

async function loadViewer(name: string, screen: boolean) {
  if (screen) return (await import('./screen')).createViewer;
  const [{ createViewer }, earlier] = await Promise.all([import('./serial'), lastLines(name)]);
  return (parent: HTMLElement) => createViewer(parent, earlier);
}

function Interactive({ vm, screen }: { vm: Vm; screen: boolean }) {
  const name = nameOf(vm);
  const display = useRef<HTMLDivElement>(null);
  const exit = useRef<HTMLButtonElement>(null);
  const [viewer, setViewer] = useState<Viewer | null>(null);
  const [state, setState] = useState('loading…');
  const [reconnects, setReconnects] = useState(0);
  useEffect(() => {
    let created: Viewer | undefined;
    loadViewer(name, screen).then(
      (create) => {
        if (!display.current?.isConnected) return;
        created = create(display.current);
        // The terminal sends Tab to the guest, so Tab must not lead into it.
        display.current.querySelector('textarea')?.setAttribute('tabindex', '-1');
        if (!screen) created.focus();
        setViewer(created);
      },
      () => setState('The console could not be loaded. Reload the page.'),
    );
    return () => created?.dispose();
  }, []);
  useEffect(
    () => (viewer ? connect(`/api/v1/vms/${name}/${screen ? 'screen' : 'console'}`, viewer, setState) : undefined),
    [viewer, reconnects, nodeOf(vm)],
  );

  const closed = state.startsWith('closed');
  function enter() {
    if (closed) setReconnects(reconnects + 1);
    viewer?.focus();
  }

  function leave(event: KeyboardEvent) {
    if (!(event.ctrlKey && event.key === ']') && !(event.shiftKey && event.key === 'Escape')) return;
    event.preventDefault();
    event.stopPropagation();
    exit.current?.focus();
  }

  return (
    <>
      <div class="display" onKeyDownCapture={leave}>
        <div ref={display} class="guest" />
      </div>
      <footer>
        <button ref={exit} type="button" aria-keyshortcuts="c" onClick={enter}>
          {closed ? 'Connect again' : 'Type here'}
        </button>
        {screen && (
          <button type="button" onClick={() => viewer?.ctrlAltDel?.()}>
            Send Ctrl+Alt+Del
          </button>
        )}
        <span class="wide-only">Ctrl+] leaves the console</span>
        <span class="grow num">{state}</span>
      </footer>
    </>
  );
}

/** Only one user can have a serial console. So this shows its output, and connects only when asked. */
function Serial({ vm }: { vm: Vm }) {
  const [wanted, setWanted] = useState(false);
  if (wanted) return <Interactive vm={vm} screen={false} />;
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

function obstacle(vm: Vm, view: string): string | undefined {
  if (!hasRole('operator')) return 'This needs the role operator.';
  if (view === 'screen' && vm.spec?.noScreen) return 'The VM has no screen.';
  if (vm.status?.phase === 'VM_PHASE_UNKNOWN') return `The VM may still be running: ${vm.status.reason}.`;
  return isRunning(vm) || vm.status?.phase === 'VM_PHASE_SHUTTING_DOWN' ? undefined : 'The VM is not running.';
}

export function Console({ vm }: { vm: Vm }) {
  const panel = useRef<HTMLElement>(null);
  const view = parameter('view') || (hasRole('operator') ? 'serial' : 'log');
  const closed = reserved(`vm/${nameOf(vm)}`);
  const reason = closed ?? obstacle(vm, view);
  return (
    <section ref={panel} class="console" aria-label="Console">
      <header>
        {['serial', 'screen', 'log'].map((one) => (
          <button type="button" aria-pressed={one === view} onClick={() => setParameter('view', one)}>
            {capital(one)}
          </button>
        ))}
        <span class="grow" />
        {document.fullscreenEnabled && (
          <button
            type="button"
            aria-keyshortcuts="f"
            onClick={() =>
              document.fullscreenElement ? document.exitFullscreen() : panel.current?.requestFullscreen()
            }
          >
            Full screen
          </button>
        )}
      </header>
      {view === 'log' && !closed ? (
        <Log key={nodeOf(vm)} method="TailVmLog" name={nameOf(vm)} />
      ) : reason ? (
        <p class="display">{reason}</p>
      ) : view === 'screen' ? (
        <Interactive vm={vm} screen />
      ) : (
        <Serial vm={vm} />
      )}
    </section>
  );
}
