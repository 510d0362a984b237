// Measured use: the latest figures, and charts of the last 24 hours.

import type { Usage } from '../api/schema';
import { useQuery } from '../state/query';
import { bytes, clock, count, milliseconds, number } from '../text/format';
import { pvc } from '../text/shell';
import { Loaded } from './feedback';
import { Commands, Facts, Meter, Panel } from './layout';

type Figure = Exclude<keyof Usage, 'subject' | 'time' | 'fullTime'>;
interface Kind {
  series: [string, Figure][];
  limit?: Figure;
  format(value?: number): string;
}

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
} satisfies Record<string, Kind>;

/** Measurements that are further apart are not joined by a line. */
const GAP = 11 * 60_000;

function Chart({ kind, points }: { kind: keyof typeof KINDS; points: Usage[] }) {
  const { series, limit, format }: Kind = KINDS[kind];
  const times = points.map((point) => milliseconds(point.time));
  const [start, end] = [Math.min(...times), Math.max(...times)];
  const peak = Math.max(...points.flatMap((point) => series.map(([, figure]) => point[figure] ?? 0)));
  const top = Math.max(1, peak, ...points.map((point) => (limit && point[limit]) || 0));
  const line = (figure: Figure) =>
    times
      .map((time, index) => {
        const pen = time - (times[index - 1] ?? 0) > GAP ? 'M' : 'L';
        return `${pen}${(100 * (time - start)) / (end - start || 1)} ${100 - (100 * (points[index]?.[figure] ?? 0)) / top}h0`;
      })
      .join('');
  return (
    <figure class="chart">
      <figcaption class="line wrap">
        <b class="grow">{kind}</b>
        {series.map(([label, figure], index) => (
          <span class={`key series${index}`}>
            {format(points.at(-1)?.[figure])} {label}
          </span>
        ))}
      </figcaption>
      <span class="faint">{format(top)}</span>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" role="img" aria-label={`${kind}: at most ${format(peak)}`}>
        <path class="grid" d="M0 0h100M0 50h100M0 100h100" />
        {series.map(([, figure], index) => (
          <path class={`series${index}`} d={line(figure)} />
        ))}
      </svg>
      <div class="line faint">
        <span class="grow">{clock(points[0]?.time)}</span>
        {clock(points.at(-1)?.time)}
      </div>
    </figure>
  );
}

const NOTHING = 'There are no measurements yet.';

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
  return (
    <Panel title={title} tools={<span class="faint">up to 24 hours</span>}>
      <Loaded query={history}>
        {({ usage = [] }) => {
          const points = [...usage, ...latest].sort((a, b) => milliseconds(a.time) - milliseconds(b.time));
          return points.length ? (
            <div class="in charts">
              {kinds.map((kind) => (
                <Chart kind={kind} points={points} />
              ))}
            </div>
          ) : (
            <p class="in quiet">{NOTHING}</p>
          );
        }}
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
