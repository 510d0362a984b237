// Reads and writes sizes and durations in the notation of `pvc`: 20G, 90d.

type Units = Record<string, number>;
const SIZES: Units = { T: 2 ** 40, G: 2 ** 30, M: 2 ** 20, K: 2 ** 10, B: 1 };
const TIMES: Units = { d: 86_400, h: 3600, m: 60, s: 1 };

function scaled(digits: string | undefined, unit: number | undefined, expected: string): number {
  const value = Math.round(Number(digits) * Number(unit));
  if (!Number.isSafeInteger(value)) throw new Error(`expected ${expected}`);
  return value;
}

function exact(value: number, units: Units): string {
  if (!value) return '0';
  const [letter, unit] = Object.entries(units).find(([, size]) => value % size === 0) ?? ['', 1];
  return `${value / unit}${letter}`;
}

/** Returns bytes. A number without a unit is refused, unless there is a default unit. */
export function parseSize(text: string, defaultUnit = ''): number {
  if (text.trim() === '0') return 0;
  const match = /^(\d+(?:\.\d+)?) *(?:([KMGT])(?:I?B)?|(B))?$/.exec(text.trim().toUpperCase());
  return scaled(match?.[1], SIZES[match?.[2] ?? match?.[3] ?? defaultUnit], 'a size such as 512M or 20G');
}

/** Returns seconds. */
export function parseTime(text: string): number {
  const match = /^(\d+) *([dhms])?$/.exec(text.trim());
  return scaled(match?.[1], TIMES[match?.[2] ?? 's'], 'a time such as 30s, 10m, 12h or 90d');
}

export const showSize = (bytes: number) => exact(bytes, SIZES);
export const showTime = (seconds: number) => exact(seconds, TIMES);
