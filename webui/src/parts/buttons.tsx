// Buttons and menus that begin actions.
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Action } from '../actions/action';
import { begin, obstacleOf } from './action-dialog';
import { Icon } from './icon';

export type Actions = Action[] | Record<string, Action>;

/** If the action is not possible, the button stays and says why. */
export function Button({ action, look, before }: { action: Action; look?: 'main' | 'plain'; before?: () => void }) {
  const [busy, setBusy] = useState(false);
  const obstacle = obstacleOf(action);
  async function click() {
    if (busy) return;
    before?.();
    setBusy(true);
    await begin(action);
    setBusy(false);
  }
  return (
    <button
      type="button"
      class={look ?? (action.typed && 'danger')}
      aria-disabled={busy || Boolean(obstacle)}
      title={obstacle}
      onClick={click}
    >
      {action.label}
    </button>
  );
}

export const Buttons = ({ actions }: { actions: Actions }) => (
  <>
    {Object.values(actions).map((action) => (
      <Button key={action.label} action={action} />
    ))}
  </>
);

function moveFocus(event: KeyboardEvent) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const buttons = [...(event.currentTarget as HTMLElement).querySelectorAll('button')];
  buttons.at((buttons.indexOf(event.target as HTMLButtonElement) + step) % buttons.length)?.focus();
}

function Popup({ anchor, actions, close }: { anchor: HTMLElement; actions: Actions; close: () => void }) {
  const popup = useRef<HTMLFieldSetElement>(null);
  useLayoutEffect(() => {
    const element = popup.current;
    if (!element) return;
    element.showPopover();
    const { right, bottom } = anchor.getBoundingClientRect();
    element.style.left = `${Math.max(8, right - element.offsetWidth)}px`;
    element.style.top = `${Math.max(8, Math.min(bottom + 4, innerHeight - element.offsetHeight - 8))}px`;
    element.querySelector('button')?.focus();
  }, []);
  return (
    <fieldset
      ref={popup}
      class="menu"
      aria-label="Actions"
      popover="auto"
      onKeyDown={moveFocus}
      onToggle={(event) => event.newState === 'closed' && close()}
    >
      {Object.values(actions).map((action) => (
        <Button
          action={action}
          before={() => {
            anchor.focus();
            close();
          }}
        />
      ))}
    </fieldset>
  );
}

export function Menu({ label = 'More actions', actions }: { label?: string; actions: () => Actions }) {
  const [anchor, setAnchor] = useState<HTMLElement | null>(null);
  return (
    <>
      <button
        type="button"
        class="icon-button"
        aria-label={label}
        aria-expanded={Boolean(anchor)}
        onClick={(event) => setAnchor(event.currentTarget)}
      >
        <Icon name="more" />
      </button>
      {anchor && <Popup anchor={anchor} actions={actions()} close={() => setAnchor(null)} />}
    </>
  );
}
