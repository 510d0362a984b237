// What surrounds every page: the navigation, the top bar and the dialogs.

import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { caller } from '../api/call';
import { socketProblem } from '../api/events';
import { ConsoleWindow } from '../console/console';
import { isDown } from '../model/states';
import { ActionDialog } from '../parts/action-dialog';
import { Icon, Logo, State } from '../parts/icon';
import { Missing } from '../parts/layout';
import { openIncidents, unexplained, useOpenIncidents } from '../state/incidents';
import { visible } from '../state/query';
import { address } from '../state/route';
import { cluster, leaderMissing, loaded, networks, newFaults, nodes, staleSince, vms, watch } from '../state/store';
import { number } from '../text/format';
import { Account } from './account';
import { Dock } from './dock';
import { onKey } from './keys';
import { Notices, useClusterStatus } from './notices';
import { Search } from './search';
import { OBJECT_PAGES, PARENTS, SECTIONS } from './sections';

function Count({ path }: { path: string }) {
  const problems = {
    '/nodes': nodes.all.filter(isDown),
    '/tasks': [...openIncidents.value, ...unexplained(newFaults())],
  }[path]?.length;
  const total = { '/vms': vms, '/nodes': nodes, '/networks': networks }[path]?.all.length;
  if (problems)
    return (
      <span class="count bad">
        {problems}
        <span class="unseen"> to check</span>
      </span>
    );
  return total ? <span class="count">{number(total)}</span> : null;
}

function Navigation({ current }: { current: string }) {
  const [expanded, setExpanded] = useState(false);
  useEffect(() => setExpanded(false), [address.value]);
  return (
    <nav class="rail" aria-label="Main">
      <a class="mark wide-only" href="/">
        <Logo />
        <span>{cluster.value.settings?.name || 'PVC'}</span>
      </a>
      <ul>
        {SECTIONS.map(({ path, label, icon, phone }) => (
          <li class={phone || expanded ? '' : 'wide-only'}>
            <a href={path} aria-current={path === current ? 'page' : undefined}>
              <Icon name={icon} />
              {label}
              <Count path={path} />
            </a>
          </li>
        ))}
        <li class={expanded ? '' : 'wide-only'}>
          <a href="/manual/index.html" target="_blank" rel="noopener">
            <Icon name="manual" />
            Manual
          </a>
        </li>
        {!expanded && (
          <li class="phone-only">
            <button type="button" class="plain" onClick={() => setExpanded(true)}>
              <Icon name="more" />
              More
            </button>
          </li>
        )}
      </ul>
    </nav>
  );
}

function TopBar() {
  const [dialog, setDialog] = useState('');
  const live = loaded.value && !staleSince.value && !leaderMissing.value;
  return (
    <header class="bar">
      <button type="button" class="search" aria-keyshortcuts="/" onClick={() => setDialog('search')}>
        <Icon name="search" />
        <span class="grow">
          Search<span class="wide-only"> for a VM, node, address or action</span>
        </span>
        <kbd class="wide-only">/</kbd>
      </button>
      <span class="grow wide-only" />
      <span class="small quiet" aria-live="polite">
        <State text={live ? 'live' : 'not live'} tone={live ? 'ok' : 'warn'} />
      </span>
      <button
        type="button"
        class="plain account"
        aria-keyshortcuts="?"
        title="Account, theme and keys"
        onClick={() => setDialog('account')}
      >
        {caller.value?.identity}
      </button>
      {dialog === 'search' && <Search close={() => setDialog('')} />}
      {dialog === 'account' && <Account close={() => setDialog('')} />}
    </header>
  );
}

/** Draws nothing, so that its answers do not draw the page again. */
function Sources() {
  // A hidden tab keeps its watch for the title, unless that holds one of the browser's six connections.
  const isWanted = visible.value || !socketProblem.value;
  useClusterStatus();
  useOpenIncidents();
  // Another role may see other values.
  useLayoutEffect(() => watch.forget(), [caller.value?.role]);
  useLayoutEffect(() => {
    const stop = new AbortController();
    if (isWanted) watch.follow(stop.signal);
    return () => stop.abort();
  }, [isWanted, caller.value?.role]);
  return null;
}

function Pages({ first, name }: { first: string; name: string }) {
  const main = useRef<HTMLElement>(null);
  const ObjectPage = name ? OBJECT_PAGES.get(first) : undefined;
  const Page = SECTIONS.find((section) => section.path === `/${first}`)?.page;
  const page = ObjectPage ? `${first}/${name}` : first;

  useLayoutEffect(() => {
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  }, []);
  useLayoutEffect(() => {
    main.current?.focus();
    scrollTo(0, 0);
  }, [page]);

  return (
    <div class="frame">
      <Navigation current={PARENTS.get(first) ?? `/${first}`} />
      <TopBar />
      <main ref={main} class="stack" tabIndex={-1}>
        <Notices />
        {ObjectPage ? (
          <ObjectPage key={page} name={name} />
        ) : Page && loaded.value ? (
          <Page />
        ) : (
          <Missing what="such page" />
        )}
      </main>
      <Dock />
      <ActionDialog />
    </div>
  );
}

export function Frame() {
  const [, first = '', name = ''] = address.value.pathname.split('/');
  return (
    <>
      <Sources />
      {first === 'console' ? <ConsoleWindow name={name} /> : <Pages first={first} name={name} />}
    </>
  );
}
