// The time that charts show. The cluster keeps 24 hours.
import type { Usage } from '../api/schema';
import { milliseconds } from '../text/format';

const HOUR_MS = 3_600_000;
const LONGEST_HOURS = 24;
export const RANGE_HOURS: number[] = [1, 6, LONGEST_HOURS];

export interface TimeRange {
  hours: number;
  /** In milliseconds since 1970. */
  start: number;
  end: number;
  /** The measurements in it, oldest first. */
  points: Usage[];
}

/** If `wantedHours` is none of the ranges, it is the shortest one that has all measurements. */
export function timeRange(usage: Usage[], wantedHours: number, now: number): TimeRange {
  const sorted = [...usage].sort((a, b) => milliseconds(a.time) - milliseconds(b.time));
  // The browser's clock may be behind the cluster's.
  const end = Math.max(now, milliseconds(sorted.at(-1)?.time));
  const oldest = milliseconds(sorted[0]?.time) || end;
  const fitting = RANGE_HOURS.find((hours) => end - hours * HOUR_MS <= oldest) ?? LONGEST_HOURS;
  const hours = RANGE_HOURS.includes(wantedHours) ? wantedHours : fitting;
  const start = end - hours * HOUR_MS;
  return { hours, start, end, points: sorted.filter((point) => milliseconds(point.time) >= start) };
}
