// The snapshots of a volume, or of all disks of a VM.
import { type Owner, snapshotActions, takeSnapshot } from '../actions/snapshots';
import type { Volume } from '../api/schema';
import { bytes, sum, yesNo } from '../text/format';
import { Button } from './buttons';
import { Panel } from './layout';
import { Table } from './table';

export function Snapshots({ owner, volumes }: { owner: Owner; volumes: Volume[] }) {
  const all = volumes.flatMap((volume) => volume.status?.snapshots ?? []);
  const rows = [...new Set(all.map((one) => one.name ?? ''))].map((name) => ({
    name,
    parts: all.filter((one) => one.name === name),
  }));
  return (
    <Panel title="Snapshots" tools={<Button action={takeSnapshot(owner)} />}>
      <Table
        rows={rows}
        id={(row) => row.name}
        empty="There are no snapshots."
        actions={(row) => snapshotActions(owner, row.name)}
        columns={(column) => ({
          Name: (row) => row.name,
          State: column.state(({ parts }) =>
            parts.some((one) => one.deleting)
              ? { text: 'deleting', tone: 'busy' }
              : parts.every((one) => one.ready)
                ? { text: 'ready', tone: 'ok' }
                : { text: 'creating', tone: 'busy' },
          ),
          Volumes: ({ parts }) => `${parts.length} of ${volumes.length}`,
          'With memory': ({ parts }) => yesNo(parts.some((one) => one.memory)),
          Size: column.amount(({ parts }) => sum(parts, (one) => one.sizeBytes), bytes),
        })}
      />
    </Panel>
  );
}
