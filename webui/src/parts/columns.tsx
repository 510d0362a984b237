// Kinds of table columns.
import type { Condition } from '../model/states';
import { bytes, clock, milliseconds, number } from '../text/format';
import { State } from './icon';
import { AdminMark, Meter, Subject } from './layout';

type Text<T> = (row: T) => string | undefined;
type Amount<T> = (row: T) => string | number | undefined;

export class ColumnKinds<T> {
  link = (kind: string, value: Text<T>) => ({
    value,
    show: (row: T) => (
      <>
        <Subject of={`${kind}/${value(row) ?? ''}`} />
        <AdminMark of={`${kind}/${value(row) ?? ''}`} />
      </>
    ),
  });
  subject = (value: Text<T>) => ({ value, show: (row: T) => <Subject of={value(row)} /> });
  long = (value: Text<T>) => ({ value, look: 'long quiet' });
  mono = (value: Text<T>) => ({ value, look: 'mono' });
  state = (of: (row: T) => Condition) => ({
    value: (row: T) => of(row).text,
    show: (row: T) => <State {...of(row)} />,
  });
  time = (of: Text<T>) => ({
    value: (row: T) => milliseconds(of(row)),
    show: (row: T) => clock(of(row)),
    look: 'mono',
  });

  /** An unknown amount stays empty. */
  amount = (of: Amount<T>, format: (value: number) => string = number, look = '') => ({
    value: (row: T) => Number(of(row) ?? -1),
    show: (row: T) => (of(row) === undefined ? '' : format(Number(of(row)))),
    look: `num ${look}`,
  });

  share = (used: Amount<T>, total: Amount<T>, format: (value: number) => string = bytes) => ({
    value: (row: T) => Number(used(row) ?? 0) / Number(total(row)) || 0,
    show(row: T) {
      const [part, whole] = [Number(used(row) ?? 0), Number(total(row) ?? 0)];
      return (
        whole > 0 && (
          <Meter used={part} total={whole}>
            {format(part)} of {format(whole)}
          </Meter>
        )
      );
    },
  });
}
