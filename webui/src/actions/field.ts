// The fields of forms. Each converts between typed text, a value in the request, and words of the `pvc` command.

import { bytes, MIB, word } from '../text/format';
import { parseSize, parseTime, showSize, showTime } from '../text/units';
import type { Values } from './action';

export interface Choice {
  value: string;
  label?: string;
  /** Why it can't be chosen. */
  obstacle?: string;
}

/** An option such as "--node", a field of a spec such as "home=", ARGUMENT, or a function that returns the words. */
export type Flag = string | ((text: string, values: Values) => string[]);
export const ARGUMENT: Flag = (text) => [text];
export const NO_FLAG: Flag = () => [];

export interface Options {
  required?: boolean;
  initial?: string;
  /** A value that follows from the fields before it, until the user types another. */
  propose?(values: Values): string;
  hint?: string;
  /** How a typed text is understood. It takes the place of the hint. */
  meaning?(text: string): string;
  /** The rules, or the paths in the request, whose refusals belong to this field. Its own path needs no entry. */
  refusals?: RegExp;
  /** It is shown, but never stored. */
  secret?: boolean;
  /** Shown only under "More options". */
  advanced?: boolean;
  /** The option's value if the field was emptied. Default: "none". */
  cleared?: string;
  input?: 'area' | 'password' | 'checkbox' | 'file' | 'files';
  /** Proposed while typing. Any other text is allowed too. */
  suggestions?(values: Values): Promise<Choice[]>;
  /** The suggestions are fetched again when this field changes. */
  dependsOn?: string;
  /** While it is empty, the field is shown only if one of these is filled. */
  after?: string[];
  /** In an edit, it is also sent if only this other field has changed, because the server would then reset it. */
  sentWith?: string;
  /** Fields of one group stand together. */
  group?: string;
  choices?: () => Choice[] | Promise<Choice[]>;
}

export interface Codec {
  parse(text: string): unknown;
  show(value: never): string;
  /** The value of an emptied field. */
  empty?: unknown;
  zeroIsUnset?: boolean;
  /** The option is repeated for each of these. */
  split?(text: string): string[];
}

export interface Field<P extends string = string> extends Options, Codec {
  /** Where the value goes in the request. A path that begins with "_" is not part of the request. */
  path: P;
  label: string;
  flag: Flag;
}

export const required = { required: true };
export const advanced = { advanced: true };
export const items = (text: string) => text.split(/[\s,]+/).filter(Boolean);
export const rows = (text: string) =>
  text
    .split('\n')
    .map((row) => row.trim())
    .filter(Boolean);

export function wholeNumber(text: string): number {
  if (!/^\d{1,15}$/.test(text)) throw new Error('expected a whole number');
  return Number(text);
}

/** Defines a kind of field. */
export function kind(codec: Codec & Options) {
  return <const P extends string>(
    path: P,
    label: string,
    flag: Flag,
    options?: Options & Partial<Codec>,
  ): Field<P> => ({ path, label, flag, ...codec, ...options });
}

const plain = { parse: String, show: String, empty: '' };
export const text = kind(plain);
export const area = kind({ ...plain, input: 'area' });
export const secret = kind({ ...plain, input: 'password', required: true });
export const file = kind({
  ...plain,
  input: 'file',
  required: true,
  refusals: /^(file-usable|same-file|upload-expected)$/,
});
export const integer = kind({ parse: wholeNumber, zeroIsUnset: true, show: String });
export const size = kind({
  zeroIsUnset: true,
  parse: (typed) => String(parseSize(typed)),
  show: (value) => showSize(Number(value)),
  hint: 'Such as 20G.',
});
export const memory = kind({
  zeroIsUnset: true,
  parse: (typed) => String(Math.ceil(parseSize(typed, 'M') / MIB)),
  show: (value) => showSize(Number(value) * MIB),
  hint: 'Such as 512M or 4G.',
  meaning: (typed) => `That is ${bytes(parseSize(typed, 'M'))}.`,
});
export const time = kind({
  zeroIsUnset: true,
  parse: parseTime,
  show: (value) => showTime(Number(value)),
  hint: 'Such as 30s, 10m, 12h or 90d.',
});
export const list = kind({
  parse: items,
  show: (value: string[]) => value.join(','),
  split: items,
  empty: [],
  hint: 'Separated by commas.',
});
export const lines = kind({
  parse: rows,
  show: (value: string[]) => value.join('\n'),
  split: rows,
  empty: [],
  input: 'area',
  hint: 'One per line.',
});
export const check = kind({ parse: Boolean, show: (value) => (value ? 'true' : ''), empty: false, input: 'checkbox' });
export const json = kind({
  parse: JSON.parse,
  show: (value) => JSON.stringify(value, null, 2),
  input: 'area',
  required: true,
});
export const pairs = kind({
  parse: (typed) =>
    Object.fromEntries(
      rows(typed).map((row) => {
        const at = row.indexOf('=');
        if (at < 1) throw new Error('expected NAME=VALUE in each line');
        return [row.slice(0, at), row.slice(at + 1)];
      }),
    ),
  show: (value: object) =>
    Object.entries(value)
      .map((entry) => entry.join('='))
      .join('\n'),
  split: rows,
  input: 'area',
  hint: 'One NAME=VALUE per line.',
});

/** The name of a new object. */
export const named = <const P extends string>(path: P, label = 'Name') => text(path, label, ARGUMENT, required);
export const oneOf = (values: string) => ({ choices: () => items(values).map((value) => ({ value })) });
/** For a checkbox whose option takes "on" or "off". */
export const onOff =
  (option: string): Flag =>
  (typed) => [option, typed ? 'on' : 'off'];

/** The same for "true" or "false". */
export const trueFalse =
  (option: string): Flag =>
  (typed) => [option, String(Boolean(typed))];

/** A kind of field for an enum of the API. `values` are written as `pvc` writes them. */
export const enumeration = (prefix: string, values: string) =>
  kind({
    ...oneOf(values),
    parse: (typed) => `${prefix}_${typed.toUpperCase().replaceAll('-', '_')}`,
    show: (value) => word(value, prefix).replaceAll(' ', '-'),
  });
