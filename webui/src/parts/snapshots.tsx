// The snapshots of a volume or of a VM.
import { type Owner, snapshotActions, takeSnapshot } from '../actions/snapshots';
import type { VmSnapshot } from '../api/schema';
import { bytes, some, yesNo } from '../text/format';
import { Button } from './buttons';
import { Panel } from './layout';
import { Table } from './table';

export const Snapshots = ({ owner, snapshots = [] }: { owner: Owner; snapshots?: VmSnapshot[] }) => (
  <Panel title="Snapshots" tools={<Button action={takeSnapshot(owner)} />}>
    <Table
      rows={snapshots}
      id={(row) => row.name ?? ''}
      empty="There are no snapshots."
      actions={(row) => snapshotActions(owner, row)}
      columns={(column) => ({
        Name: (row) => row.name,
        State: column.state(({ deleting, ready, missingVolumes }) =>
          missingVolumes?.length
            ? { text: `lacks ${some(missingVolumes)}`, tone: 'bad' }
            : deleting || !ready
              ? { text: deleting ? 'deleting' : 'creating', tone: 'busy' }
              : { text: 'ready', tone: 'ok' },
        ),
        Created: column.time((row) => row.createTime),
        Author: (row) => row.author,
        Description: column.long((row) => row.description),
        'With memory': (row) => yesNo(row.memory),
        Size: column.amount((row) => row.sizeBytes, bytes),
      })}
    />
  </Panel>
);
