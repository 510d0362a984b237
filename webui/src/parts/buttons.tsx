// Buttons and menus that begin actions.
import { useState } from 'preact/hooks';
import type { Action } from '../actions/action';
import { obstacleOf } from '../actions/permission';
import { begin } from './action-dialog';
import { Icon } from './icon';
import { Popup } from './popup';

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
      {anchor && (
        <Popup label="Actions" anchor={anchor} close={() => setAnchor(null)}>
          {Object.values(actions()).map((action) => (
            <Button
              action={action}
              before={() => {
                anchor.focus();
                setAnchor(null);
              }}
            />
          ))}
        </Popup>
      )}
    </>
  );
}
