// Measured use: the latest figures, and charts of up to 24 hours.

import type { Usage } from '../api/schema';
import { RANGE_HOURS, timeRange } from '../model/time-range';
import { useQuery } from '../state/query';
import { parameter, setParameter } from '../state/route';
import { bytes, count, number } from '../text/format';
import { pvc } from '../text/shell';
import { Chart, type ChartKind } from './chart';
import { Loaded } from './feedback';
import { Commands, Facts, Meter, Panel } from './layout';

const rate = (value?: number) => `${bytes(value)}/s`;
const KINDS = {
  CPU: { series: [['busy', 'cpusUsed']], limit: 'cpus', format: (value = 0) => count(value, 'CPU') },
  Memory: { series: [['used', 'memoryUsedBytes']], limit: 'memoryBytes', format: bytes },
  Disk: {
    series: [
      ['read', 'diskRead'],
      ['written', 'diskWritten'],
    ],
    format: rate,
  },
  Network: {
    series: [
      ['received', 'networkReceived'],
      ['sent', 'networkSent'],
    ],
    format: rate,
  },
  Space: { series: [['used', 'storageUsedBytes']], limit: 'storageBytes', format: bytes },
} satisfies Record<string, ChartKind>;

const RangeButtons = ({ chosen }: { chosen: number }) => (
  <>
    {RANGE_HOURS.map((hours) => (
      <button
        type="button"
        class="plain"
        aria-pressed={hours === chosen}
        onClick={() => setParameter('range', String(hours))}
      >
        {count(hours, 'hour')}
      </button>
    ))}
  </>
);

export function Charts({
  subject,
  kinds,
  title = 'Usage history',
}: {
  subject: string;
  kinds: (keyof typeof KINDS)[];
  title?: string;
}) {
  const history = useQuery('GetUsageHistory', { subject }, 60);
  const latest = useQuery('ListUsage', { subject }, 15).data?.usage?.filter((one) => one.subject === subject) ?? [];
  const measured = [...(history.data?.usage ?? []), ...latest];
  const range = timeRange(measured, Number(parameter('range')), Date.now());
  return (
    <Panel title={title} tools={<RangeButtons chosen={range.hours} />}>
      <Loaded query={history}>
        {() =>
          range.points.length ? (
            <div class="in charts">
              {kinds.map((kind) => (
                <Chart title={kind} kind={KINDS[kind]} range={range} />
              ))}
            </div>
          ) : (
            <p class="in quiet">There are no measurements {measured.length ? 'in this time range' : 'yet'}.</p>
          )
        }
      </Loaded>
    </Panel>
  );
}

export const UsageTab = ({ subject }: { subject: string }) => (
  <>
    <Charts subject={subject} kinds={['CPU', 'Memory', 'Disk', 'Network']} />
    <Commands lines={[pvc`usage ${subject} --history`]} />
  </>
);

export function Load({ subject }: { subject: string }) {
  const query = useQuery('ListUsage', { subject }, 15);
  const now = query.data?.usage?.[0];
  return (
    <Panel title="Load">
      <Loaded query={query}>
        {() =>
          now ? (
            <Facts
              of={{
                CPU: (
                  <Meter used={now.cpusUsed ?? 0} total={now.cpus ?? 0}>
                    {number(now.cpusUsed)} of {number(now.cpus)}
                  </Meter>
                ),
                Memory: (
                  <Meter used={now.memoryUsedBytes ?? 0} total={now.memoryBytes ?? 0}>
                    {bytes(now.memoryUsedBytes)} of {bytes(now.memoryBytes)}
                  </Meter>
                ),
                Disk: `${rate(now.diskRead)} read, ${rate(now.diskWritten)} written`,
                Network: `${rate(now.networkReceived)} in, ${rate(now.networkSent)} out`,
              }}
            />
          ) : (
            <p class="in quiet">There is no recent measurement.</p>
          )
        }
      </Loaded>
    </Panel>
  );
}

/** The latest measurements of all objects of a kind, by name. */
export function useUsage(kind: 'vm' | 'node' | 'pool'): Map<string, Usage> {
  const usage = useQuery('ListUsage', { subject: kind }, 15).data?.usage ?? [];
  return new Map(usage.map((one) => [one.subject?.slice(kind.length + 1) ?? '', one]));
}
