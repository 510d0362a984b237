// Starts the interface: finds out who is signed in, and shows the sign-in page or the cluster.
import { effect, signal } from '@preact/signals';
import { render } from 'preact';
import { call, caller, ended } from './api/call';
import { asError, isTemporary } from './api/error';
import { pause } from './api/streams';
import { Frame } from './frame/frame';
import { SignIn } from './pages/sign-in';
import { Problem } from './parts/feedback';
import { replace } from './state/route';
import { returnFromProvider, signIn } from './state/session';

const problem = signal<Error | undefined>(undefined);

async function identify() {
  const token = /^#token=(.+)/.exec(location.hash)?.[1];
  if (token) replace(location.pathname + location.search);
  for (;;) {
    try {
      if (token) await signIn({ token });
      else caller.value = await call('WhoAmI', {});
      problem.value = undefined;
      return;
    } catch (error) {
      problem.value = isTemporary(error) || token ? asError(error) : undefined;
      if (!isTemporary(error)) {
        caller.value = null;
        return;
      }
      await pause(3000);
    }
  }
}

async function start() {
  const returned = returnFromProvider();
  if (!returned) return identify();
  replace(returned.page);
  await returned.finish().catch((error) => {
    problem.value = asError(error);
    caller.value = null;
  });
}

/** What the last user has left in memory is not for the next. */
const isAnotherUser = () => Boolean(caller.value && ended.value && ended.value.identity !== caller.value.identity);
effect(() => {
  if (isAnotherUser()) location.reload();
});

function App() {
  if (caller.value && !isAnotherUser()) return <Frame />;
  if (caller.value === null) return <SignIn problem={problem} />;
  return (
    <main class="stack" aria-busy="true">
      <h1>Connecting to the cluster…</h1>
      <Problem error={problem.value} />
    </main>
  );
}

start();
addEventListener('hashchange', identify);
// The user may have signed in again in another tab.
addEventListener('focus', () => ended.value && caller.value === null && identify());
render(<App />, document.body.appendChild(document.createElement('div')));
