// The sign-in page, for a name and password or a token.
import type { Signal } from '@preact/signals';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { asError } from '../api/error';
import { Command, Problem } from '../parts/feedback';
import { Logo } from '../parts/icon';
import { useTitle } from '../parts/layout';
import { signIn } from '../state/session';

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

export function SignIn({ problem }: { problem: Signal<Error | undefined> }) {
  const [withToken, setWithToken] = useState(false);
  const [busy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);
  useTitle('Sign in');
  useLayoutEffect(() => form.current?.querySelector('input')?.focus(), [withToken]);

  async function submit(event: Event) {
    event.preventDefault();
    if (busy || !form.current) return;
    const {
      token = '',
      name = '',
      password = '',
    } = Object.fromEntries(new FormData(form.current)) as Record<string, string>;
    setBusy(true);
    problem.value = undefined;
    await signIn(withToken ? { token: token.trim() } : { name: name.trim(), password }).catch((error) => {
      problem.value = asError(error);
    });
    setBusy(false);
  }

  return (
    <main class="sign-in">
      <form ref={form} onSubmit={submit}>
        <div class="line">
          <Logo />
          <b>PVC</b>
        </div>
        <h1 class="statement">Sign in</h1>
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
