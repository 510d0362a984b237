// Makes the request and the `pvc` command from the values in an action's form.
import { asError } from '../api/error';
import { quote } from '../text/shell';
import type { Action, Values } from './action';
import { ARGUMENT, type Field } from './field';

/** An error that is shown at its field. */
export class FieldError extends Error {
  readonly path: string;

  constructor({ path, label }: Pick<Field, 'path' | 'label'>, text: string) {
    super(`${label}: ${text}`);
    this.path = path;
  }
}

type Tree = Record<string, unknown>;

function put(tree: Tree, [key = '', ...rest]: string[], value: unknown) {
  if (rest.length) {
    tree[key] ??= rest[0] === '0' ? [] : {};
    put(tree[key] as Tree, rest, value);
  } else tree[key] = value;
}

function present(action: Action, field: Field): string {
  const value = field.path
    .split('.')
    .reduce<unknown>((tree, key) => (tree as Tree | undefined)?.[key], action.current ?? action.request);
  // The API sends 0 for numbers that are not set.
  const unset = value === undefined || (field.zeroIsUnset && Number(value) === 0);
  return unset ? '' : field.show(value as never);
}

function typed(field: Field, values: Values): string {
  const text = values[field.path] ?? '';
  return field.input ? text : text.trim();
}

export function initialValues(action: Action): Values {
  const values: Values = {};
  for (const field of action.fields ?? [])
    values[field.path] = present(action, field) || field.initial || field.propose?.(values) || '';
  return values;
}

/** The values after one was typed. Those that were only proposed follow it. */
export function withValue({ fields = [] }: Action, old: Values, path: string, text: string): Values {
  const values = { ...old, [path]: text };
  for (const { path: other, propose } of fields)
    if (propose && other !== path && old[other] === propose(old)) values[other] = propose(values);
  return values;
}

export const changedFields = (action: Action, values: Values) =>
  (action.fields ?? []).filter((field) => typed(field, values) !== present(action, field));

function sentFields(action: Action, values: Values): Field[] {
  const changed = changedFields(action, values);
  if (!action.current) return changed;
  const isSent = (field: Field) => changed.some((other) => other === field || other.path === field.sentWith);
  return (action.fields ?? []).filter(isSent);
}

/** Throws a FieldError if a value can't be read. */
export function buildRequest(action: Action, values: Values): object {
  const request = structuredClone(action.request) as Tree;
  for (const field of sentFields(action, values)) {
    const text = typed(field, values);
    try {
      const value = text ? field.parse(text) : field.empty;
      if (!field.path.startsWith('_')) put(request, field.path.split('.'), value);
    } catch (error) {
      throw new FieldError(field, asError(error).message);
    }
  }
  return request;
}

/** Rewrites "1.5 GiB" as "1536M". Text that can't be read stays as it is. */
function normalized(field: Field, text: string): string {
  try {
    return text && field.show(field.parse(text) as never);
  } catch {
    return text;
  }
}

function words(field: Field, text: string, all: Values): string[] {
  const { flag } = field;
  if (typeof flag === 'function') return flag(text, all);
  if (flag.endsWith('=')) return ['--field', flag + (text || (field.input === 'checkbox' ? 'false' : ''))];
  // Passwords never appear in a command.
  if (field.input === 'checkbox' || field.input === 'password') return text ? [flag] : [];
  const values = text ? (field.split?.(text) ?? [text]) : [field.cleared ?? 'none'];
  return values.flatMap((value) => (value.startsWith('-') ? [`${flag}=${value}`] : [flag, value]));
}

export function buildCommand(action: Action, values: Values): string {
  const sent = sentFields(action, values);
  const rest = (action.fields ?? []).flatMap((field) => {
    const text = normalized(field, typed(field, values));
    if (field.flag === ARGUMENT && field.required) return [text || field.label.toUpperCase().replaceAll(' ', '_')];
    return sent.includes(field) ? words(field, text, values) : [];
  });
  return [typeof action.command === 'string' ? action.command : action.command(values), ...rest.map(quote)].join(' ');
}
