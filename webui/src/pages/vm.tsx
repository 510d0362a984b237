// The page of one VM.

import { makeRoom } from '../actions/room';
import { vmPowerActions } from '../actions/vm-power';
import { vmSettingActions } from '../actions/vm-settings';
import type { Vm } from '../api/schema';
import { Console } from '../console/console';
import { descriptionOf, isOff, nodeOf, vmState } from '../model/states';
import { Buttons, Menu } from '../parts/buttons';
import { Faults } from '../parts/faults';
import { History, Why } from '../parts/history';
import { State } from '../parts/icon';
import { AdminMark, Commands, Facts, Heading, Missing, Panel, Subject, Tabs, Tags } from '../parts/layout';
import { Load, UsageTab } from '../parts/usage';
import { wayIn } from '../parts/way-in';
import { useAddresses } from '../state/addresses';
import { useQuery } from '../state/query';
import { networkName, newFaults, vms, volumes } from '../state/store';
import { clock, count, mebibytes, nameOf, some } from '../text/format';
import { pvc } from '../text/shell';
import { VmBackups } from './backup-status';
import { Disks, Nics, Settings, VmSnapshots, Xml } from './vm-tabs';

function Summary({ vm }: { vm: Vm }) {
  const name = nameOf(vm);
  const { spec = {}, meta } = vm;
  const why = useQuery('ExplainVm', { name }, 10, meta?.revision);
  const addresses = useAddresses();
  return (
    <>
      <div class="columns uneven">
        <div class="stack">
          <Console vm={vm} />
          <div class="columns">
            <Load subject={`vm/${name}`} />
            <Panel title="Details">
              <Facts
                of={{
                  Description: descriptionOf(vm) && <span class="prose">{descriptionOf(vm)}</span>,
                  Size: `${count(spec.vcpus ?? 0, 'vCPU')}, ${mebibytes(spec.memoryMib)}`,
                  Addresses: addresses.ofVm(vm).join(', '),
                  'From outside': wayIn(vm, addresses.ofNic),
                  Networks: spec.nics?.map((nic) => nic.bridge || networkName(nic.network)).join(', '),
                  Disks: spec.disks?.map((disk) => disk.volume).join(', '),
                  Tags: Boolean(spec.tags?.length) && <Tags of={spec.tags} />,
                }}
              />
            </Panel>
          </div>
        </div>
        <div class="stack">
          <Why title="Why is it here?" query={why} />
          <History subject={`vm/${name}`} limit={6} version={meta?.revision} />
        </div>
      </div>
      <Commands lines={[pvc`why vm ${name}`, pvc`vm console ${name}`, pvc`vm screen ${name}`, pvc`vm log ${name}`]} />
    </>
  );
}

/** After an instant restore. */
function Restoring({ vm }: { vm: Vm }) {
  const names = (vm.spec?.disks ?? []).flatMap(({ volume = '' }) =>
    volumes.get(volume)?.status?.overlay ? volume : [],
  );
  if (!names.length) return null;
  return (
    <p class="notice">
      The VM still reads {some(names)} from a backup. It needs the repository until the copy is complete.
    </p>
  );
}

export function VmPage({ name }: { name: string }) {
  const vm = vms.get(name);
  if (!vm) return <Missing what={`VM ${name}`} />;
  const subject = `vm/${name}`;
  const state = vmState(vm);
  const power = vmPowerActions([name]);
  const { edit, describe, clone, save, rename } = vmSettingActions(vm);
  const room = makeRoom(vm);
  const shown = vm.status?.waits
    ? [room, power.start, edit]
    : isOff(vm)
      ? [power.start, edit]
      : [power.shutdown, power.restart, power.move];
  const about = (
    <>
      <State {...state} />
      {nodeOf(vm) && (
        <>
          {' '}
          on <Subject of={`node/${nodeOf(vm)}`} />
        </>
      )}
      {vm.status?.since && ` since ${clock(vm.status.since)}`}
      {vm.status?.restartPending && state.reason ? (
        <>
          {' '}
          (<a href={`/vms/${name}/settings`}>{state.reason}</a>)
        </>
      ) : (
        state.reason && ` (${state.reason})`
      )}
      .{vm.status?.migratedFrom && ` Its home node is ${vm.status.migratedFrom}.`}
      <AdminMark of={subject} />
    </>
  );
  return (
    <>
      <Heading title={name} about={about}>
        <Buttons actions={shown} />
        <Menu
          actions={() =>
            [edit, describe, clone, save, rename, ...(isOff(vm) ? [room] : []), ...Object.values(power)].filter(
              (one) => !shown.includes(one),
            )
          }
        />
      </Heading>
      <Faults of={newFaults().filter((fault) => fault.subject === subject)} />
      <Restoring vm={vm} />
      <Tabs
        base={`/vms/${name}`}
        tabs={{
          Summary: <Summary vm={vm} />,
          Usage: <UsageTab subject={subject} />,
          Disks: <Disks vm={vm} />,
          NICs: <Nics vm={vm} />,
          Snapshots: <VmSnapshots vm={vm} />,
          Backups: <VmBackups vm={vm} />,
          Settings: <Settings vm={vm} />,
          Events: (
            <>
              <History subject={subject} />
              <Commands lines={[pvc`vm history ${name}`]} />
            </>
          ),
          XML: <Xml vm={vm} />,
        }}
      />
    </>
  );
}
