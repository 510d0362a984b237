// A sortable table. Of a long one, only the rows in view are drawn.
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { compare } from '../text/format';
import { type Actions, Menu } from './buttons';
import { ColumnKinds } from './columns';

interface Column<T> {
  /** What is sorted by. It is also shown, unless there is `show`. */
  value(row: T): string | number | undefined;
  show?(row: T): ComponentChildren;
  /** CSS classes: "num" aligns right, "long" wraps, "wide-only" is hidden on phones. */
  look?: string;
}

interface Props<T> {
  rows: T[] | undefined;
  /** Unique in the table. */
  id(row: NoInfer<T>): string | undefined;
  /** By title. */
  columns(kinds: ColumnKinds<T>): Record<string, Column<T> | Column<T>['value']>;
  empty: string;
  actions?(row: NoInfer<T>): Actions;
  selection?: { ids: Set<string>; change(ids: Set<string>): void };
  /** Draws all rows, for printing. */
  whole?: boolean;
}

const LONG = 100;
/** Rows that are drawn above and below the view, so that the keyboard can move on. */
const MARGIN = 12;

function sorted<T>(rows: T[], column: Column<T> | undefined, direction: number): T[] {
  if (!column) return rows;
  return rows
    .map((row) => ({ row, key: column.value(row) ?? '' }))
    .sort(
      ({ key: a }, { key: b }) =>
        direction * (typeof a === 'number' && typeof b === 'number' ? a - b : compare(String(a), String(b))),
    )
    .map(({ row }) => row);
}

function Checkbox({
  label,
  ids,
  selection,
}: {
  label: string;
  ids: string[];
  selection: NonNullable<Props<unknown>['selection']>;
}) {
  const checked = ids.every((id) => selection.ids.has(id));
  function toggle() {
    const next = new Set(selection.ids);
    for (const id of ids) next[checked ? 'delete' : 'add'](id);
    selection.change(next);
  }
  return (
    <label class="select">
      <input type="checkbox" checked={checked} onChange={toggle} />
      <span class="unseen">{label}</span>
    </label>
  );
}

function Cell<T>({ column, row }: { column: Column<T>; row: T }) {
  const content = (column.show ?? column.value)(row);
  return (
    <td class={column.look} title={typeof content === 'string' && content.length > 30 ? content : undefined}>
      {content}
    </td>
  );
}

export function Table<T>({ rows = [], id, columns, empty, actions, selection, whole }: Props<T>) {
  const [order, setOrder] = useState({ by: '', direction: 1 });
  const [top, setTop] = useState(0);
  const [height, setHeight] = useState(32);
  const box = useRef<HTMLDivElement>(null);
  const all = new Map(
    Object.entries(columns(new ColumnKinds<T>())).map(([title, column]): [string, Column<T>] => [
      title,
      typeof column === 'function' ? { value: column } : column,
    ]),
  );
  const ordered = useMemo(() => sorted(rows, all.get(order.by), order.direction), [rows, columns, order]);
  const windowed = !whole && rows.length > LONG;
  useLayoutEffect(() => {
    if (!windowed || !box.current) return;
    setHeight(Number.parseFloat(getComputedStyle(box.current).getPropertyValue('--row')));
    setTop(box.current.scrollTop);
  }, [windowed, innerWidth]);
  if (!rows.length) return <p class="in quiet">{empty}</p>;

  const drawn = windowed ? Math.ceil(innerHeight / height) + 2 * MARGIN : rows.length;
  const first = Math.max(0, Math.min(Math.floor(top / height) - MARGIN, rows.length - drawn));
  const padding = {
    paddingTop: `${first * height}px`,
    paddingBottom: `${Math.max(0, rows.length - first - drawn) * height}px`,
  };
  return (
    <div
      ref={box}
      class={windowed ? 'table windowed' : 'table'}
      onScroll={(event) => setTop(event.currentTarget.scrollTop)}
    >
      <div style={padding}>
        <table aria-rowcount={rows.length + 1}>
          <thead>
            <tr aria-rowindex={1}>
              {selection && (
                <th class="tight">
                  <Checkbox label="Select all" ids={rows.map((row) => id(row) ?? '')} selection={selection} />
                </th>
              )}
              {[...all].map(([by, { look }]) => (
                <th
                  class={look}
                  aria-sort={order.by !== by ? undefined : order.direction > 0 ? 'ascending' : 'descending'}
                >
                  <button
                    type="button"
                    onClick={() => setOrder({ by, direction: order.by === by ? -order.direction : 1 })}
                  >
                    {by}
                  </button>
                </th>
              ))}
              {actions && (
                <th class="tight">
                  <span class="unseen">Actions</span>
                </th>
              )}
            </tr>
          </thead>
          <tbody>
            {ordered.slice(first, first + drawn).map((row, index) => (
              <tr key={id(row)} aria-rowindex={first + index + 2}>
                {selection && (
                  <td class="tight">
                    <Checkbox label={`Select ${id(row)}`} ids={[id(row) ?? '']} selection={selection} />
                  </td>
                )}
                {[...all.values()].map((column) => (
                  <Cell column={column} row={row} />
                ))}
                {actions && (
                  <td class="tight">
                    <Menu label={`Actions for ${id(row)}`} actions={() => actions(row)} />
                  </td>
                )}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </div>
  );
}
