// A table of VMs, with actions for one of them or for a selection.
import { useState } from 'preact/hooks';
import { backUp } from '../actions/backups';
import { snapshotVms } from '../actions/snapshots';
import { vmPowerActions } from '../actions/vm-power';
import type { Vm } from '../api/schema';
import { descriptionOf, isRunning, nodeOf, uptime, vmState } from '../model/states';
import { useAddresses } from '../state/addresses';
import { networkName } from '../state/store';
import { duration, mebibytes, milliseconds, nameOf, number } from '../text/format';
import { Buttons, Menu } from './buttons';
import { LastBackup, useBackupStates } from './last-backup';
import { Meter, Subject, Tags } from './layout';
import { Table } from './table';
import { useUsage } from './usage';

const Percent = ({ of }: { of?: number }) =>
  of === undefined ? null : (
    <Meter used={of} total={100}>
      {Math.round(of)} %
    </Meter>
  );

function SelectionBar({ names, clear }: { names: string[]; clear: () => void }) {
  const { start, shutdown, move, tag, ...others } = vmPowerActions(names);
  return (
    <div class="selection line wrap">
      <b>{number(names.length)} selected</b>
      <Buttons actions={[start, shutdown, move, tag, snapshotVms(names), backUp(names)]} />
      <Menu label="More actions for the selection" actions={() => others} />
      <button type="button" class="plain" onClick={clear}>
        Clear selection
      </button>
    </div>
  );
}

export function VmTable({ rows, empty }: { rows: Vm[]; empty: string }) {
  const [ids, change] = useState(new Set<string>());
  const addresses = useAddresses();
  const usage = useUsage('vm');
  const backups = useBackupStates();
  // VMs that the filter hides are not acted on.
  const selected = rows.map(nameOf).filter((name) => ids.has(name));
  const cpu = (vm: Vm) => {
    const now = isRunning(vm) ? usage.get(nameOf(vm)) : undefined;
    return now?.cpus ? (100 * (now.cpusUsed ?? 0)) / now.cpus : undefined;
  };
  return (
    <>
      <Table
        rows={rows}
        id={nameOf}
        empty={empty}
        selection={{ ids, change }}
        actions={(vm) => vmPowerActions([nameOf(vm)])}
        columns={(column) => ({
          Name: column.link('vm', nameOf),
          State: column.state(vmState),
          Node: {
            value: nodeOf,
            show: (vm) => (
              <>
                <Subject of={`node/${nodeOf(vm)}`} />
                {vm.status?.migratedFrom && <span class="busy small wide-only"> from {vm.status.migratedFrom}</span>}
              </>
            ),
          },
          Uptime: column.amount(uptime, duration, 'wide-only'),
          vCPUs: column.amount((vm) => vm.spec?.vcpus, number, 'wide-only'),
          CPU: { value: (vm) => cpu(vm) ?? -1, show: (vm) => <Percent of={cpu(vm)} />, look: 'wide-only' },
          Memory: column.amount((vm) => vm.spec?.memoryMib, mebibytes, 'wide-only'),
          Address: { value: (vm) => addresses.ofVm(vm)[0], look: 'mono wide-only' },
          Network: {
            value: (vm) => vm.spec?.nics?.map((nic) => nic.bridge || networkName(nic.network)).join(', '),
            look: 'wide-only',
          },
          'Last backup': {
            value: (vm) => milliseconds(backups.get(nameOf(vm))?.backupTime),
            show: (vm) => <LastBackup state={backups.get(nameOf(vm))} />,
            look: 'wide-only',
          },
          Tags: { value: (vm) => vm.spec?.tags?.join(), show: (vm) => <Tags of={vm.spec?.tags} />, look: 'wide-only' },
          Note: {
            value: (vm) => vmState(vm).reason || descriptionOf(vm).split('\n')[0]?.slice(0, 100),
            look: 'long quiet wide-only',
          },
        })}
      />
      {selected.length > 0 && <SelectionBar names={selected} clear={() => change(new Set())} />}
    </>
  );
}
