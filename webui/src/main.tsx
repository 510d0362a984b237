// Starts the interface: finds out who is signed in, and shows the sign-in page or the cluster.
import { signal } from '@preact/signals';
import { render } from 'preact';
import { call, caller } from './api/call';
import { asError, hasStatus } from './api/error';
import { pause } from './api/streams';
import { Frame } from './frame/frame';
import { SignIn } from './pages/sign-in';
import { Problem } from './parts/feedback';
import { signIn } from './state/session';

const problem = signal<Error | undefined>(undefined);

async function identify() {
  const token = /^#token=(.+)/.exec(location.hash)?.[1];
  if (token) history.replaceState(null, '', location.pathname + location.search);
  for (;;) {
    try {
      if (token) await signIn({ token });
      else caller.value = await call('WhoAmI', {});
      problem.value = undefined;
      return;
    } catch (error) {
      const refused = hasStatus(error, 400, 401, 403, 429);
      problem.value = refused && !token ? undefined : asError(error);
      if (refused) {
        caller.value = null;
        return;
      }
      await pause(3000);
    }
  }
}

function App() {
  if (caller.value) return <Frame />;
  if (caller.value === null) return <SignIn problem={problem} />;
  return (
    <main class="stack" aria-busy="true">
      <h1>Connecting to the cluster…</h1>
      <Problem error={problem.value} />
    </main>
  );
}

identify();
addEventListener('hashchange', identify);
render(<App />, document.body.appendChild(document.createElement('div')));
