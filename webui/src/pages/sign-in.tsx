// The sign-in page, for a name and password, a token, or the OpenID provider.

import type { Signal } from '@preact/signals';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { ended } from '../api/call';
import { asError } from '../api/error';
import { openAction } from '../parts/action-dialog';
import { Command, Problem } from '../parts/feedback';
import { Logo } from '../parts/icon';
import { useTitle } from '../parts/layout';
import { goToProvider, NEEDS_HTTPS, type SignInOptions, signIn, signInOptions } from '../state/session';
import { isActive, transfers } from '../state/transfers';
import { capital } from '../text/format';

const Decoration = () => (
  <div class="art wide-only" aria-hidden="true">
    {Array.from({ length: 14 }, (_, row) => (
      <div class="strip">
        {Array.from({ length: 7 + ((row * 5) % 6) }, (_, at) => (
          <i class="block" style={{ flexGrow: 1 + (((row + 3) * (at + 2) * 7) % 17) }} />
        ))}
        <i style={{ flexGrow: (row * 23) % 50 }} />
      </div>
    ))}
  </div>
);

/** The quorum may come and go while the page is open. */
const OPTIONS_EVERY = 5000;

function useOptions(): SignInOptions {
  const [options, setOptions] = useState<SignInOptions>({});
  useEffect(() => {
    // A failure shows when the user signs in.
    const load = () => document.hidden || signInOptions().then(setOptions, () => undefined);
    const timer = setInterval(load, OPTIONS_EVERY);
    load();
    return () => clearInterval(timer);
  }, []);
  return options;
}

function SessionEnded() {
  if (!ended.value) return null;
  const form = openAction.value;
  return (
    <p class="notice">
      The session of {ended.value.identity} has ended: {ended.value.reason.split(';')[0]}.
      {form?.fields && ` Your input in "${form.title ?? form.label}" is kept.`}
      {transfers.value.some(isActive) && ' Uploads continue when you sign in here, or in another tab.'}
    </p>
  );
}

export function SignIn({ problem }: { problem: Signal<Error | undefined> }) {
  const [withToken, setWithToken] = useState(false);
  const [busy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);
  const { provider, noQuorum } = useOptions();
  useTitle('Sign in');
  useLayoutEffect(() => form.current?.querySelector('input')?.focus(), [withToken]);

  async function attempt(work: () => Promise<void>) {
    if (busy) return;
    setBusy(true);
    problem.value = undefined;
    await work().catch((error) => {
      problem.value = asError(error);
    });
    setBusy(false);
  }

  function submit(event: Event) {
    event.preventDefault();
    if (!form.current) return;
    const {
      token = '',
      name = '',
      password = '',
    } = Object.fromEntries(new FormData(form.current)) as Record<string, string>;
    attempt(() => signIn(withToken ? { token: token.trim() } : { name: name.trim(), password }));
  }

  return (
    <main class="sign-in">
      <form ref={form} onSubmit={submit}>
        <div class="line">
          <Logo />
          <b>PVC</b>
        </div>
        <h1 class="statement">Sign in</h1>
        {!isSecureContext && !problem.value && <p class="notice bad">{NEEDS_HTTPS}</p>}
        <SessionEnded />
        {noQuorum && (
          <p class="notice bad">
            {noQuorum.replace(/; (.*)/s, (_, help) => `. ${capital(help)}`)}. You can still sign in with a password, for
            read-only access.
          </p>
        )}
        {provider && !noQuorum && (
          <button type="button" aria-disabled={busy} onClick={() => attempt(goToProvider)}>
            Sign in at {provider}
          </button>
        )}
        {withToken ? (
          <label key="token">
            Token
            <input name="token" type="password" required autocomplete="off" />
          </label>
        ) : (
          <>
            <label>
              Name
              <input name="name" type="text" required autocomplete="username" autocapitalize="off" />
            </label>
            <label>
              Password
              <input name="password" type="password" required autocomplete="current-password" />
            </label>
          </>
        )}
        <Problem error={problem.value} />
        <button type="submit" class="main" aria-disabled={busy}>
          Sign in
        </button>
        <button type="button" onClick={() => setWithToken(!withToken)}>
          {withToken ? 'Use a password' : 'Use a token'}
        </button>
        <p class="quiet">No {withToken ? 'token' : 'account'} yet? An administrator can create one:</p>
        <Command text={`pvc ${withToken ? 'token create' : 'user add'} alice --role operator`} />
      </form>
      <Decoration />
    </main>
  );
}
