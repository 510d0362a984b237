// Joins the changes in a form with those that somebody else has made since it was opened.
// What must never happen here: a change of the other person is lost without being shown.
import type { Action, Values } from './action';
import type { Field } from './field';
import { initialValues } from './form';

/** Both have changed the same value. */
export interface Clash {
  path: string;
  /** In a JSON field: the key. */
  key?: string;
  theirs: string;
  mine: string;
}

export interface Rebased {
  /** The values of the form on top of the present ones. Where they clash, the form's stay. */
  values: Values;
  clashes: Clash[];
}

export class Conflict extends Error {
  constructor(
    /** For the object as it is now. */
    readonly action: Action,
    readonly rebased: Rebased,
  ) {
    super('Somebody has changed this meanwhile. Nothing was saved. Save again to keep your values.');
  }
}

/** An action that changes an object. Before it is sent, it is made again for the object as it is then. */
export const editing = <T>(object: T, fetch: () => Promise<T>, make: (object: T) => Action): Action => ({
  ...make(object),
  latest: async () => make(await fetch()),
});

type Tree = Record<string, unknown>;
const isTree = (value: unknown): value is Tree => typeof value === 'object' && value !== null && !Array.isArray(value);

/** The server writes maps in any order. */
const canonical = (value: unknown) =>
  JSON.stringify(value, (_, part) => (isTree(part) ? Object.fromEntries(Object.entries(part).sort()) : part));

function mergeJson(
  base: unknown,
  mine: unknown,
  theirs: unknown,
  key: string,
  clashes: Omit<Clash, 'path'>[],
): unknown {
  const [before, own, other] = [base, mine, theirs].map(canonical);
  if (own === before || own === other) return theirs;
  if (other === before) return mine;
  if (!isTree(mine) || !isTree(theirs)) {
    clashes.push({ key, theirs: other ?? '', mine: own ?? '' });
    return mine;
  }
  return Object.fromEntries(
    Object.keys({ ...mine, ...theirs }).map((name) => [
      name,
      mergeJson(
        isTree(base) ? base[name] : undefined,
        mine[name],
        theirs[name],
        key ? `${key}.${name}` : name,
        clashes,
      ),
    ]),
  );
}

function mergeField(field: Field, base: string, mine: string, theirs: string, clashes: Clash[]): string {
  if (mine === base || mine === theirs) return theirs;
  if (theirs === base) return mine;
  if (field.parse !== JSON.parse) {
    clashes.push({ path: field.path, theirs, mine });
    return mine;
  }
  const found: Omit<Clash, 'path'>[] = [];
  const [before, own, other] = [base, mine, theirs].map((text) => (text ? JSON.parse(text) : undefined));
  const merged = mergeJson(before, own, other, '', found);
  clashes.push(...found.map((clash) => ({ ...clash, path: field.path })));
  return field.show(merged as never);
}

/** `base` has the values with which the form was opened. */
export function rebase(latest: Action, base: Values, mine: Values): Rebased {
  const theirs = initialValues(latest);
  const clashes: Clash[] = [];
  const values = (latest.fields ?? []).map((field) => {
    const [before = '', own = '', other = ''] = [base, mine, theirs].map((all) => all[field.path]);
    return [field.path, mergeField(field, before, own, other, clashes)];
  });
  return { values: Object.fromEntries(values), clashes };
}
