// A field that filters a list. Its text is kept in the address as the parameter "q".
import { parameter, setParameter } from '../state/route';

export const FilterField = ({ placeholder }: { placeholder: string }) => (
  <input
    type="search"
    class="filter"
    aria-label="Filter"
    placeholder={placeholder}
    spellcheck={false}
    autocapitalize="off"
    value={parameter('q')}
    onInput={(event) => setParameter('q', event.currentTarget.value)}
  />
);

/** The rows whose texts contain every word of the filter. */
export function filtered<T>(rows: T[], texts: (row: T) => unknown[]): T[] {
  const words = parameter('q').toLowerCase().split(' ').filter(Boolean);
  return rows.filter((row) => words.every((word) => texts(row).join(' ').toLowerCase().includes(word)));
}

/** A button that sets the filter to a term, or clears it. */
export function QuickFilter({ label, term = '' }: { label: string; term?: string }) {
  const on = parameter('q') === term;
  return (
    <button type="button" class="plain" aria-pressed={on} onClick={() => setParameter('q', on ? '' : term)}>
      {label}
    </button>
  );
}
