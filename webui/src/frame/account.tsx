// The dialog with the user's session, the theme and the list of keys.
import { effect, signal } from '@preact/signals';
import { useState } from 'preact/hooks';
import { accessActions } from '../actions/access';
import { caller } from '../api/call';
import { Button } from '../parts/buttons';
import { Problem } from '../parts/feedback';
import { Facts } from '../parts/layout';
import { Modal } from '../parts/modal';
import { signOut } from '../state/session';
import { capital, dateTime, word } from '../text/format';
import { SECTIONS } from './sections';

const theme = signal(localStorage.getItem('theme') ?? 'system');
effect(() => {
  document.documentElement.dataset.theme = theme.value;
  localStorage.setItem('theme', theme.value);
});

export function Account({ close }: { close: () => void }) {
  const [error, setError] = useState<Error | undefined>(undefined);
  const { identity, role, expireTime } = caller.value ?? {};
  return (
    <Modal label="Account and keys" close={close}>
      <div class="stack">
        <div class="line">
          <h2 class="grow">{identity}</h2>
          <button type="button" onClick={close}>
            Close
          </button>
        </div>
        <Facts of={{ Role: word(role, 'ROLE'), 'Session ends': dateTime(expireTime) }} />
        <div class="line wrap">
          <button type="button" onClick={() => signOut().catch(setError)}>
            Sign out
          </button>
          {identity?.startsWith('user/') && <Button action={accessActions.password} before={close} />}
        </div>
        <Problem error={error} />
        <h2>Theme</h2>
        <div class="line">
          {['system', 'light', 'dark'].map((one) => (
            <button
              type="button"
              aria-pressed={theme.value === one}
              onClick={() => {
                theme.value = one;
              }}
            >
              {capital(one)}
            </button>
          ))}
        </div>
        <h2>Keys</h2>
        <Facts
          of={{
            '/': 'Search',
            'G, then': SECTIONS.map(({ key, label }) => (
              <span class="shortcut">
                <kbd>{key.toUpperCase()}</kbd> {label}
              </span>
            )),
            'J, K': 'Next and previous row',
            X: 'Select the row',
            F: 'Filter the list, or show the console in full screen',
            C: 'Type into the console. Ctrl+] or Shift+Esc leaves it',
            Esc: 'Close the dialog and keep its input, or go back',
            '?': 'This dialog',
          }}
        />
        <a href="/licenses.txt" target="_blank" rel="noopener" class="quiet">
          Licences of bundled software
        </a>
      </div>
    </Modal>
  );
}
