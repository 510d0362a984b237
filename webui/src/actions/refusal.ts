// Finds the field of a form that an error is about, and says it with that field's label.
import { ApiError } from '../api/error';
import type { Action, Values } from './action';
import type { Field } from './field';
import { FieldError } from './form';

const UNITS: [RegExp, string][] = [
  [/Mib$/, 'MiB'],
  [/Bytes$/, 'bytes'],
  [/Seconds$/, 'seconds'],
];

/** "spec.disks[0].create_bytes" becomes disks, 0, createBytes. Requests have the spec at various places. */
const steps = (path: string) =>
  path
    .replace(/_([a-z])/g, (_, letter: string) => letter.toUpperCase())
    .split(/[.[\]]+/)
    .filter((step) => step && step !== 'spec' && step !== 'changedSpec');

const begins = (whole: string[], part: string[]) => part.every((step, index) => whole[index] === step);

function byPath(fields: Field[], path: string, text: string): FieldError | undefined {
  const wanted = steps(path);
  const named = wanted.filter((step, index) => index < wanted.length - 1 || !/^\d+$/.test(step));
  const real = fields.filter((field) => !field.path.startsWith('_'));
  const field =
    fields.find(({ refusals }) => refusals?.test(wanted.join('.'))) ??
    real.find((one) => begins(wanted, steps(one.path))) ??
    real.find((one) => named.length && begins(steps(one.path).reverse(), [...named].reverse()));
  if (!field) return undefined;
  if (field.parse === JSON.parse) return new FieldError(field, `${wanted.join('.')}: ${text}`);
  const [, unit] = UNITS.find(([ending]) => ending.test(wanted.at(-1) ?? '') && /\d/.test(text)) ?? [];
  return new FieldError(field, unit && !text.includes(unit) ? `${text} (in ${unit})` : text);
}

/** Undefined: it is about no single field. */
export function atField({ fields = [] }: Action, values: Values, error: unknown): FieldError | undefined {
  if (error instanceof FieldError) return error;
  if (!(error instanceof ApiError) || !error.reason || error.status >= 500) return undefined;
  const { reason, subject = '', detail = error.message } = error;
  const [, path, text = ''] = /^([a-z][\w.[\]]*): (.*)$/s.exec(detail) ?? [];
  const isAboutName = ['name-taken', 'must-exist', 'bad-name'].includes(reason);
  // Of several fields with this rule, it is the one whose value is quoted.
  const ofRule = fields.filter(({ refusals }) => refusals?.test(reason));
  const field =
    ofRule.find((one) => values[one.path]?.split('-').some((part) => part.trim() && detail.includes(part.trim()))) ??
    ofRule[0] ??
    fields.find((one) => isAboutName && values[one.path]?.trim() === subject.split('/')[1]);
  const found = (path && byPath(fields, path, text)) || (field && new FieldError(field, detail));
  return found && Object.assign(found, { cause: error });
}
