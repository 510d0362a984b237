// Turns numbers, times and enum values into text for people.
import type { Meta } from '../api/schema';

export const MIB = 2 ** 20;
/** 64-bit numbers are strings in JSON. */
type Amount = number | string;

export const compare = new Intl.Collator('en', { numeric: true }).compare;
export const nameOf = (object: { meta?: Meta }) => object.meta?.name ?? '';
export const sum = <T>(items: T[], amount: (item: T) => Amount | undefined) =>
  items.reduce((total, item) => total + Number(amount(item) ?? 0), 0);
const NUMBER = new Intl.NumberFormat('en', { maximumFractionDigits: 1 });
export const number = (value: Amount = 0) => NUMBER.format(Number(value));
export const count = (amount: number, noun: string, plural = `${noun}s`): string =>
  `${number(amount)} ${number(amount) === '1' ? noun : plural}`;
export const capital = (text = '') => text.charAt(0).toUpperCase() + text.slice(1);
export const yesNo = (value: unknown) => (value ? 'yes' : 'no');

/** "a, b, c and 4 more" */
export const some = (names: string[] = [], limit = 5) =>
  names.slice(0, limit).join(', ') + (names.length > limit ? ` and ${number(names.length - limit)} more` : '');

/** VM_PHASE_SHUTTING_DOWN becomes "shutting down". An unspecified value becomes empty. */
export const word = (value: string | undefined, prefix: string) =>
  (value ?? '')
    .slice(prefix.length + 1)
    .replace('UNSPECIFIED', '')
    .toLowerCase()
    .replaceAll('_', ' ');

export function bytes(amount: Amount = 0): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(1, Math.abs(Number(amount)))) / 10), units.length - 1);
  return `${number(Number(amount) / 1024 ** power)} ${units[power]}`;
}

export const mebibytes = (amount: Amount = 0) => bytes(Number(amount) * MIB);

export function duration(seconds: number): string {
  if (seconds < 90) return `${number(seconds < 10 ? Math.max(0, seconds) : Math.round(seconds))} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3600)} h`;
  return count(Math.round(seconds / 86_400), 'day');
}

/** For settings, which must not be rounded: "1 h 30 min". */
export function exactDuration(seconds: number): string {
  const days = Math.floor(seconds / 86_400);
  const hours = Math.floor(seconds / 3600) % 24;
  const minutes = Math.floor(seconds / 60) % 60;
  const parts = [
    days && count(days, 'day'),
    hours && `${hours} h`,
    minutes && `${minutes} min`,
    seconds % 60 && `${seconds % 60} s`,
  ];
  return parts.filter(Boolean).join(' ') || '0 s';
}

export const every = (seconds: number): string =>
  seconds === 86_400 ? 'every day' : `every ${exactDuration(seconds)}`;

export const milliseconds = (time?: string) => (time ? Date.parse(time) : 0);
/** In whole seconds. */
export const age = (time?: string): number | undefined =>
  time ? Math.max(0, Math.floor((Date.now() - milliseconds(time)) / 1000)) : undefined;
export const between = (from?: string, to?: string) =>
  from && to ? duration((milliseconds(to) - milliseconds(from)) / 1000) : '';

const TIME = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' });
const DATE = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium', timeStyle: 'short' });

export const dateTime = (time?: string | number) => (time ? DATE.format(new Date(time)) : '');

/** The local time, with the date unless it is today. */
export function clock(time?: string): string {
  return time && new Date(time).toDateString() === new Date().toDateString()
    ? TIME.format(new Date(time))
    : dateTime(time);
}
