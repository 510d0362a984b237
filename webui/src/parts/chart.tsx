// A chart of measurements. It shows the values under the pointer, or at the place that the arrow keys choose.
import { useState } from 'preact/hooks';
import type { Usage } from '../api/schema';
import type { TimeRange } from '../model/time-range';
import { clock, milliseconds } from '../text/format';

type Figure = Exclude<keyof Usage, 'subject' | 'time' | 'fullTime'>;
export interface ChartKind {
  series: [string, Figure][];
  limit?: Figure;
  format(value?: number): string;
}

/** Measurements that are further apart are not joined by a line. */
const GAP = 11 * 60_000;
const STEPS: Record<string, number> = {
  ArrowLeft: -1,
  ArrowRight: 1,
  PageDown: -12,
  PageUp: 12,
  Home: -Infinity,
  End: Infinity,
};

export function Chart({ title, kind, range }: { title: string; kind: ChartKind; range: TimeRange }) {
  const { start, end, points } = range;
  const { series, limit, format } = kind;
  const [chosen, choose] = useState<number | undefined>(undefined);
  const last = points.length - 1;
  const at = Math.min(chosen ?? last, last);
  const times = points.map((point) => milliseconds(point.time));
  const places = times.map((time) => (100 * (time - start)) / (end - start));
  const peak = Math.max(...points.flatMap((point) => series.map(([, figure]) => point[figure] ?? 0)));
  const top = Math.max(1, peak, ...points.map((point) => (limit && point[limit]) || 0));
  const values = series.map(([label, figure]) => `${format(points[at]?.[figure])} ${label}`);
  const line = (figure: Figure) =>
    times
      .map((time, index) => {
        const pen = time - (times[index - 1] ?? 0) > GAP ? 'M' : 'L';
        return `${pen}${places[index]} ${100 - (100 * (points[index]?.[figure] ?? 0)) / top}h0`;
      })
      .join('');

  function point({ currentTarget, clientX }: PointerEvent) {
    const { left, width } = (currentTarget as HTMLElement).getBoundingClientRect();
    const distances = places.map((place) => Math.abs(place - (100 * (clientX - left)) / width));
    choose(distances.indexOf(Math.min(...distances)));
  }
  function step(event: KeyboardEvent) {
    const by = STEPS[event.key];
    if (!by) return;
    event.preventDefault();
    choose(Math.max(0, Math.min(last, at + by)));
  }

  return (
    <figure class="chart">
      <figcaption class="line wrap">
        <b class="grow">{title}</b>
        {values.map((value, index) => (
          <span class={`key series${index}`}>{value}</span>
        ))}
      </figcaption>
      <div class="line faint">
        <span class="grow">{format(top)}</span>
        {chosen !== undefined && <time dateTime={points[at]?.time}>at {clock(points[at]?.time)}</time>}
      </div>
      <div
        role="slider"
        tabIndex={0}
        aria-label={`${title} over time, at most ${format(peak)}`}
        aria-valuemin={0}
        aria-valuemax={last}
        aria-valuenow={at}
        aria-valuetext={`${clock(points[at]?.time)}: ${values.join(', ')}`}
        onPointerDown={point}
        onPointerMove={point}
        onPointerLeave={(event) => event.pointerType === 'mouse' && choose(undefined)}
        onKeyDown={step}
        onFocus={() => choose(at)}
        onBlur={() => choose(undefined)}
      >
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
          <path class="grid" d="M0 0h100M0 50h100M0 100h100" />
          {series.map(([, figure], index) => (
            <path class={`series${index}`} d={line(figure)} />
          ))}
          {chosen !== undefined && <path class="cursor" d={`M${places[at]} 0v100`} />}
        </svg>
      </div>
      <div class="line faint">
        <span class="grow">{clock(new Date(start).toISOString())}</span>
        {clock(new Date(end).toISOString())}
      </div>
    </figure>
  );
}
