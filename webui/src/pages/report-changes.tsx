// The report of who changed what, with old and new values.
import { useEffect, useState } from 'preact/hooks';
import { auditPages } from '../actions/audit';
import { asError } from '../api/error';
import type { AuditEntry } from '../api/schema';
import { Loaded } from '../parts/feedback';
import { Panel } from '../parts/layout';
import type { Query } from '../state/query';
import { forbidden } from '../state/session';
import { count, dateTime, some } from '../text/format';
import { AuditTable, Gaps } from './cluster-audit';

/** More can't be printed. */
const CHANGES_MAX = 2000;
/** The cluster's own changes fill pages too. */
const PAGES_MAX = 50;

interface Report {
  changes: AuditEntry[];
  gaps: string[];
  /** The time of the oldest entry that was read, if there are older ones. */
  cutAt?: string;
}

const isByUser = ({ actor = '' }: AuditEntry) => /^(user|admin|token|oidc)\//.test(actor);

async function read(hours: number, signal: AbortSignal): Promise<Report> {
  const since = new Date(Date.now() - hours * 3_600_000).toISOString();
  const report: Report = { changes: [], gaps: [] };
  let pages = 0;
  for await (const { entries = [], gaps = [], nextCursor } of auditPages(
    { kind: 'AUDIT_KIND_CHANGE', since },
    signal,
  )) {
    report.changes.push(...entries.filter(isByUser));
    report.gaps = [...new Set([...report.gaps, ...gaps])];
    if (nextCursor && (++pages === PAGES_MAX || report.changes.length >= CHANGES_MAX))
      return { ...report, cutAt: entries.at(-1)?.time };
  }
  return report;
}

export function Changes({ hours }: { hours: number }) {
  const note = forbidden('ListAudit');
  const [query, setQuery] = useState<Query<Report>>({ note });
  useEffect(() => {
    const stop = new AbortController();
    setQuery({ note });
    if (!note)
      read(hours, stop.signal).then(
        (data) => stop.signal.aborted || setQuery({ data }),
        (error) => stop.signal.aborted || setQuery({ error: asError(error) }),
      );
    return () => stop.abort();
  }, [hours]);
  return (
    <Loaded query={query}>
      {({ changes, gaps, cutAt }) => {
        const actors = [...new Set(changes.map((entry) => entry.actor ?? ''))].sort();
        return (
          <>
            <p class="statement">
              {count(changes.length, 'change')}
              {actors.length > 0 && ` by ${some(actors, 3)}`}.
            </p>
            <Gaps of={gaps} />
            {cutAt && (
              <p class="notice">
                <span>
                  This report has no entries before {dateTime(cutAt)}. The <a href="/cluster/audit">audit log</a> has
                  them.
                </span>
              </p>
            )}
            {actors.map((actor) => (
              <Panel key={actor} title={actor}>
                <AuditTable entries={changes.filter((entry) => entry.actor === actor)} />
              </Panel>
            ))}
          </>
        );
      }}
    </Loaded>
  );
}
