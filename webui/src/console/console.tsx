// The panel with a VM's serial console, screen and log, and the window that has only this panel.

import { useRef, useState } from 'preact/hooks';
import { reserved } from '../actions/permission';
import type { Vm } from '../api/schema';
import { isRunning, nodeOf, vmState } from '../model/states';
import { Missing, useTitle } from '../parts/layout';
import { parameter, setParameter } from '../state/route';
import { hasRole } from '../state/session';
import { vms } from '../state/store';
import { capital, nameOf } from '../text/format';
import { isTouch } from './keyboard';
import { Log } from './log';
import { Screen } from './screen';
import { Serial } from './serial';

const VIEWS = ['serial', 'screen', 'log'];

/** Installers and Windows write nothing to the serial console. */
function firstView({ spec }: Vm): string {
  if (!hasRole('operator')) return 'log';
  return !spec?.noScreen && (spec?.os === 'windows' || spec?.disks?.some((disk) => disk.cdrom)) ? 'screen' : 'serial';
}

function refusal(vm: Vm, view: string): string | undefined {
  if (view !== 'log' && !hasRole('operator')) return 'This needs the role operator.';
  if (view === 'screen' && vm.spec?.noScreen) return 'The VM has no screen.';
  return undefined;
}

/** Why there is nothing to connect to now. */
function obstacleOf(vm: Vm): string | undefined {
  const { text, reason } = vmState(vm);
  if (text === 'unknown') return `The VM may still be running: ${reason}.`;
  return isRunning(vm) || vm.status?.phase === 'VM_PHASE_SHUTTING_DOWN' ? undefined : 'The VM is not running.';
}

function View({ vm, view }: { vm: Vm; view: string }) {
  const reason = reserved(`vm/${nameOf(vm)}`) ?? refusal(vm, view);
  if (reason) return <p class="display">{reason}</p>;
  if (view === 'log') return <Log key={nodeOf(vm)} method="TailVmLog" name={nameOf(vm)} />;
  return view === 'screen' ? (
    <Screen vm={vm} obstacle={obstacleOf(vm)} />
  ) : (
    <Serial vm={vm} obstacle={obstacleOf(vm)} />
  );
}

export function Console({ vm, alone }: { vm: Vm; alone?: boolean }) {
  const panel = useRef<HTMLElement>(null);
  const [first] = useState(() => firstView(vm));
  const view = VIEWS.find((one) => one === parameter('view')) ?? first;
  const returnKeys = () => isTouch() || panel.current?.querySelector<HTMLElement>('.guest textarea')?.focus();

  function choose(one: string) {
    setParameter('view', one);
    returnKeys();
  }
  function fullScreen() {
    if (document.fullscreenElement) document.exitFullscreen();
    else panel.current?.requestFullscreen();
    returnKeys();
  }
  const ownWindow = () =>
    open(`/console/${nameOf(vm)}?view=${view}`, `console-${vm.meta?.uid}`, 'popup,width=1060,height=880');

  return (
    <section ref={panel} class="console" aria-label="Console">
      <header>
        {alone && <h1 class="small">{nameOf(vm)}</h1>}
        {VIEWS.map((one) => (
          <button type="button" aria-pressed={one === view} onClick={() => choose(one)}>
            {capital(one)}
          </button>
        ))}
        <span class="grow" />
        {!alone && (
          <button type="button" onClick={ownWindow}>
            Own window
          </button>
        )}
        {document.fullscreenEnabled && (
          <button type="button" aria-keyshortcuts="f" onClick={fullScreen}>
            Full screen
          </button>
        )}
      </header>
      <View vm={vm} view={view} />
    </section>
  );
}

export function ConsoleWindow({ name }: { name: string }) {
  const vm = vms.get(name);
  useTitle(vm ? name : 'Console');
  return <main class="alone">{vm ? <Console vm={vm} alone /> : <Missing what={`VM ${name}`} />}</main>;
}
