// The building blocks of pages: headings, panels, tabs, lists of facts and links.

import type { ComponentChildren as Children } from 'preact';
import { useLayoutEffect } from 'preact/hooks';
import { isAdminOnly } from '../actions/permission';
import { tabPath } from '../frame/tabs';
import { alarm } from '../state/incidents';
import { address } from '../state/route';
import { cluster, loaded, networkName } from '../state/store';
import { Command } from './feedback';

export function useTitle(title: string) {
  const whole = [alarm() && `⚠ ${alarm()}`, title, cluster.value.settings?.name, 'PVC'].filter(Boolean).join(' · ');
  useLayoutEffect(() => {
    document.title = whole;
  }, [whole]);
}

export function Heading({ title, about, children }: { title: string; about?: Children; children?: Children }) {
  useTitle(title);
  return (
    <div class="heading">
      <div>
        <h1>{title}</h1>
        {about && <p class="quiet">{about}</p>}
      </div>
      <div class="line wrap">{children}</div>
    </div>
  );
}

export const Panel = ({ title, tools, children }: { title: string; tools?: Children; children?: Children }) => (
  <section class="sheet">
    <header>
      <h2>{title}</h2>
      <div class="line wrap small">{tools}</div>
    </header>
    {children}
  </section>
);

export const Commands = ({ lines }: { lines: string[] }) => (
  <section class="commands">
    <h2>On the command line</h2>
    {lines.map((line) => (
      <Command text={line} />
    ))}
  </section>
);

/** Each tab has its own address. The first one's is `base`. */
export function Tabs({ base, tabs }: { base: string; tabs: Record<string, Children> }) {
  const all = Object.entries(tabs)
    .filter(([, content]) => content)
    .map(([label, content], index) => ({
      label,
      content,
      path: tabPath(base, label, index),
    }));
  const open = all.find((tab) => tab.path === address.value.pathname) ?? all[0];
  return (
    <>
      <nav class="tabs" aria-label="Sections">
        {all.map((tab) => (
          <a href={tab.path} aria-current={tab === open ? 'page' : undefined}>
            {tab.label}
          </a>
        ))}
      </nav>
      <div class="stack" key={open?.path}>
        {open?.content}
      </div>
    </>
  );
}

/** Facts without a value are left out. */
export const Facts = ({ of }: { of: Record<string, Children> }) => (
  <dl class="facts in">
    {Object.entries(of)
      .filter(([, value]) => value || value === 0)
      .map(([label, value]) => (
        <>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </>
      ))}
  </dl>
);

export function Meter({ used, total, children }: { used: number; total: number; children?: Children }) {
  const share = total ? Math.min(1, used / total) : 0;
  return (
    <>
      <span class={share >= 0.85 ? 'meter full' : 'meter'}>
        <i style={{ width: `${share * 100}%` }} />
      </span>
      {children}
    </>
  );
}

export const Tags = ({ of = [] }: { of?: string[] }) => (
  <>
    {of.map((tag) => (
      <span class="tag">{tag}</span>
    ))}
  </>
);

export const AdminMark = ({ of }: { of: string }) =>
  isAdminOnly(of) ? (
    <>
      {' '}
      <span class="tag">admin-only</span>
    </>
  ) : null;

const LISTS: Record<string, string> = {
  cluster: '/cluster',
  rule: '/rules',
  profile: '/images',
  pool: '/storage',
  repository: '/backups/repositories',
  'backup-plan': '/backups/plans',
  notifier: '/cluster/notifications',
};

/** A link to an object such as "vm/web1". Objects without a page are plain text. */
export function Subject({ of = '' }: { of?: string }) {
  const [kind = '', ...rest] = of.split('/');
  const name = rest.length ? rest.join('/') : kind;
  if (!name) return null;
  const href = ['vm', 'node', 'network', 'volume'].includes(kind)
    ? `/${kind}s/${encodeURIComponent(name)}`
    : LISTS[kind];
  return href ? <a href={href}>{kind === 'network' ? networkName(name) : name}</a> : <span>{of}</span>;
}

export const Missing = ({ what }: { what: string }) =>
  loaded.value ? (
    <Heading title="Not found" about={`There is no ${what}. It may have been renamed or removed.`} />
  ) : (
    <div aria-busy="true">
      <Heading title="Loading…" />
    </div>
  );
