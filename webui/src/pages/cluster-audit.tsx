// The audit log: its search, its pages and its export. The search is part of the address.
import { useEffect, useState } from 'preact/hooks';
import { type AuditFilter, auditCommand, exportAudit } from '../actions/audit';
import type { AuditEntry } from '../api/schema';
import { withParameters } from '../model/backups';
import { Button } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { FilterField } from '../parts/filter-field';
import { Commands, Panel } from '../parts/layout';
import { Table } from '../parts/table';
import { useQuery } from '../state/query';
import { address, parameter, setParameter } from '../state/route';
import { word } from '../text/format';

const PAGE = 100;
/** A search may read all files, so it begins when nothing was typed for this long. */
const DEBOUNCE_MS = 400;
const KINDS = ['AUDIT_KIND_CHANGE', 'AUDIT_KIND_ACCESS', 'AUDIT_KIND_REFUSAL'] as const;

const What = ({ entry: { kind, summary, rule, changes = [] } }: { entry: AuditEntry }) => (
  <>
    {kind === 'AUDIT_KIND_REFUSAL' ? (
      <span class="bad">
        refused: {summary} <code>[{rule}]</code>
      </span>
    ) : (
      summary
    )}
    {changes.map((change) => (
      <p class="quiet">{change}</p>
    ))}
  </>
);

export const AuditTable = ({ entries }: { entries: AuditEntry[] }) => (
  <Table
    whole
    rows={entries}
    id={() => undefined}
    empty="No entries were found."
    columns={(column) => ({
      Time: column.time((entry) => entry.time),
      By: (entry) => (entry.actorId ? `${entry.actor} (${entry.actorId})` : entry.actor),
      What: { value: (entry) => entry.summary, show: (entry) => <What entry={entry} />, look: 'long' },
      From: column.mono((entry) => entry.address),
    })}
  />
);

export const Gaps = ({ of = [] }: { of?: string[] }) => (
  <>
    {of.map((gap) => (
      <p class="notice">The log is incomplete: {gap}.</p>
    ))}
  </>
);

/** The fields have the local time. */
function moment(name: string) {
  const time = new Date(parameter(name));
  return Number.isNaN(time.getTime()) ? undefined : time.toISOString();
}

const typedFilter = (): AuditFilter => ({
  search: parameter('q').trim() || undefined,
  who: parameter('who').trim() || undefined,
  about: parameter('about').trim() || undefined,
  kind: KINDS.find((kind) => word(kind, 'AUDIT_KIND') === parameter('kind')),
  since: moment('since'),
  until: moment('until'),
});

function Criteria() {
  const bound = (name: string) => ({
    value: parameter(name),
    onInput: (event: { currentTarget: { value: string } }) => setParameter(name, event.currentTarget.value),
  });
  return (
    // A new search begins at the newest entries.
    <form class="in criteria" onInput={() => setParameter('cursor', '')} onSubmit={(event) => event.preventDefault()}>
      <FilterField placeholder="Any text, such as an address" />
      <label>
        Who
        <input type="text" autocapitalize="off" placeholder="alice" {...bound('who')} />
      </label>
      <label>
        About
        <input type="text" autocapitalize="off" placeholder="web1" {...bound('about')} />
      </label>
      <div>
        <label for="audit-kind">Kind</label>
        <select id="audit-kind" {...bound('kind')}>
          <option value="">all</option>
          {KINDS.map((kind) => (
            <option>{word(kind, 'AUDIT_KIND')}</option>
          ))}
        </select>
      </div>
      <label>
        Since
        <input type="datetime-local" {...bound('since')} />
      </label>
      <label>
        Until
        <input type="datetime-local" {...bound('until')} />
      </label>
    </form>
  );
}

export function Audit() {
  const filter = typedFilter();
  const cursor = parameter('cursor') || undefined;
  const [request, setRequest] = useState({ ...filter, cursor });
  useEffect(() => {
    const timer = setTimeout(() => setRequest({ ...filter, cursor }), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [address.value.search]);
  const query = useQuery('ListAudit', { ...request, pageSize: PAGE }, request.cursor ? 0 : 15);
  const page = (cursor?: string) =>
    withParameters('/cluster/audit', { ...Object.fromEntries(address.value.searchParams), cursor });
  const isCurrent = JSON.stringify(request) === JSON.stringify({ ...filter, cursor });
  const older = isCurrent && query.data?.nextCursor;
  const tools = (
    <>
      {cursor && <a href={page()}>Newest</a>}
      {older && <a href={page(older)}>Older</a>}
      <Button action={exportAudit(filter)} />
    </>
  );
  return (
    <>
      <Gaps of={query.data?.gaps} />
      <Panel title="Audit log" tools={tools}>
        <Criteria />
        <Loaded query={query}>{({ entries = [] }) => <AuditTable entries={entries} />}</Loaded>
      </Panel>
      <Commands lines={[auditCommand(filter)]} />
    </>
  );
}
