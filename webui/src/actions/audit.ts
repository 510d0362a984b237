// Reads all pages of the audit log, and exports them.
import { call } from '../api/call';
import type { ListAuditResponse, Methods } from '../api/schema';
import { chooseFile, fill } from '../files/sink';
import { count, number, word } from '../text/format';
import { pvc } from '../text/shell';
import { action } from './action';

export type AuditFilter = Methods['ListAudit']['request'];

export async function* auditPages(filter: AuditFilter, signal?: AbortSignal): AsyncGenerator<ListAuditResponse> {
  let cursor: string | undefined;
  do {
    const page = await call('ListAudit', { ...filter, pageSize: 1000, cursor }, signal);
    yield page;
    cursor = page.nextCursor;
  } while (cursor);
}

export function auditCommand({ search, who, about, kind, since, until }: AuditFilter, ...more: string[]) {
  const options = Object.entries({ search, who, about, kind: word(kind, 'AUDIT_KIND'), since, until });
  return pvc`cluster audit ${[...options.flatMap(([name, value]) => (value ? `--${name}=${value}` : [])), ...more]}`;
}

const FILE = 'audit.jsonl';

export const exportAudit = (filter: AuditFilter) =>
  action('Export', 'ListAudit', filter, auditCommand(filter, '--export', FILE), {
    title: 'Export the audit log',
    confirm: 'All entries that match the search are saved as JSON lines, newest first.',
    leaderless: true,
    async run(request, { progress, signal }) {
      const sink = await chooseFile(FILE);
      const gaps = new Set<string>();
      let [size, entries] = [0, 0];
      await fill(sink, async () => {
        for await (const page of auditPages(request, signal)) {
          const lines = (page.entries ?? []).map((entry) => `${JSON.stringify(entry)}\n`);
          const data = new TextEncoder().encode(lines.join(''));
          await sink.write(size, data);
          size += data.length;
          entries += lines.length;
          for (const gap of page.gaps ?? []) gaps.add(gap);
          progress(count(entries, 'entry', 'entries'));
        }
        return size;
      });
      return { gaps: [`Entries saved: ${number(entries)}`, ...[...gaps].map((gap) => `Incomplete: ${gap}`)] };
    },
    result: ({ gaps = [] }) => gaps.join('\n'),
  });
