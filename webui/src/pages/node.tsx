// The page of one node.

import { nodeActions } from '../actions/nodes';
import { addOsd } from '../actions/osds';
import type { Node } from '../api/schema';
import { Log } from '../console/log';
import { isDown, isReachable, nodeState } from '../model/states';
import { Button, Menu } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { AffectedVms, FenceSteps } from '../parts/fence';
import { History, Why } from '../parts/history';
import { State } from '../parts/icon';
import { Causes } from '../parts/incidents';
import { Commands, Facts, Heading, Missing, Panel, Tabs, Tags } from '../parts/layout';
import { rolesOf } from '../parts/memory-map';
import { Table } from '../parts/table';
import { Load, UsageTab } from '../parts/usage';
import { VmTable } from '../parts/vm-table';
import { isOfNode, openIncidents } from '../state/incidents';
import { useQuery } from '../state/query';
import { isMissing } from '../state/quorum';
import { newFaults, nodes, vmsOnNode } from '../state/store';
import { bytes, dateTime, mebibytes, nameOf, word } from '../text/format';
import { pvc } from '../text/shell';

function Summary({ node }: { node: Node }) {
  const name = nameOf(node);
  const { spec = {}, status = {} } = node;
  const incident = openIncidents.value.find((one) => isOfNode(one, node));
  const why = useQuery('ExplainNode', { name }, 10, node.meta?.revision);
  const { edit, setBmc, checkBmc } = nodeActions(node);
  return (
    <>
      {((isDown(node) && !isMissing(name)) || status.fence) && <FenceSteps node={node} incident={incident} />}
      <Causes
        incidents={incident ? [incident] : []}
        of={newFaults().filter((fault) => fault.subject === `node/${name}`)}
      />
      {!(isDown(node) && incident) && (
        <Panel title="VMs">
          <VmTable rows={vmsOnNode(name)} empty="No VM is placed here." />
        </Panel>
      )}
      <div class="columns uneven">
        <div class="stack">
          {incident && <AffectedVms incident={incident} />}
          <Why title="Why is it in this state?" query={why} />
          {!isDown(node) && <Load subject={`node/${name}`} />}
        </div>
        <div class="stack">
          <Panel title="Host" tools={<Button action={edit} />}>
            <Facts
              of={{
                Role: word(spec.role, 'NODE_ROLE'),
                Address: status.address,
                CPUs: status.cpus,
                Memory: mebibytes(status.memoryMib),
                PVC: status.version,
                Hypervisor: status.hypervisor,
                Kernel: status.kernel,
                'After a fence': word(spec.onReturn, 'ON_RETURN'),
                'VMs when cut off': word(spec.isolation, 'ISOLATION'),
                'VMs at shutdown': word(spec.onShutdown, 'ON_SHUTDOWN'),
              }}
            />
          </Panel>
          <Panel title="BMC" tools={<Button action={spec.bmc ? checkBmc : setBmc} />}>
            {spec.bmc ? (
              <Facts
                of={{
                  Address: spec.bmc.address,
                  User: spec.bmc.user,
                  Identity: word(spec.bmc.wiring, 'WIRING'),
                  'Fence proven': dateTime(status.fenceProvenTime) || 'never',
                }}
              />
            ) : (
              <p class="in quiet">None is set, so the cluster can't power this node off to fence it.</p>
            )}
          </Panel>
        </div>
      </div>
      <Commands lines={[pvc`node info ${name}`, pvc`why node ${name}`]} />
    </>
  );
}

const UNREACHABLE = 'This is not available while the node is unreachable.';

function Devices({ node, reachable }: { node: string; reachable: boolean }) {
  const query = useQuery('GetNodeDevices', reachable ? { node } : null, 30);
  return (
    <>
      <Panel title="Disks">
        <Loaded query={reachable ? query : { note: UNREACHABLE }}>
          {({ devices, bootId }) => (
            <Table
              rows={devices}
              id={(disk) => disk.path}
              empty="No disks were found."
              actions={(disk) => [
                { ...addOsd(node, disk.path, bootId), obstacle: !disk.overwritable && disk.obstacle },
              ]}
              columns={(column) => ({
                Device: column.mono((disk) => disk.path),
                Size: column.amount((disk) => disk.sizeBytes, bytes),
                Model: (disk) => disk.model,
                Serial: (disk) => disk.serial,
                Use: column.long((disk) => (disk.isOsd ? 'OSD' : disk.obstacle || 'available')),
              })}
            />
          )}
        </Loaded>
      </Panel>
      <Commands lines={[pvc`storage osd devices ${node}`]} />
    </>
  );
}

export function NodePage({ name }: { name: string }) {
  const node = nodes.get(name);
  if (!node) return <Missing what={`node ${name}`} />;
  const actions = nodeActions(node);
  const state = nodeState(node);
  const fence = node.status?.fence;
  const whenDown = fence?.proof ? actions.powerOn : actions.confirmOff;
  const whenUp = node.spec?.maintenance || fence ? actions.ready : actions.flush;
  const note = state.text === 'fenced' ? "it can no longer write to the VMs' disks" : state.reason;
  return (
    <>
      <Heading
        title={name}
        about={
          <>
            <State {...state} />
            {note && `: ${note}`} <Tags of={rolesOf(name)} />
          </>
        }
      >
        <Button action={isDown(node) ? whenDown : whenUp} />
        <Menu actions={() => actions} />
      </Heading>
      <Tabs
        base={`/nodes/${name}`}
        tabs={{
          Summary: <Summary node={node} />,
          Usage: <UsageTab subject={`node/${name}`} />,
          Disks: <Devices node={name} reachable={isReachable(node)} />,
          Events: (
            <>
              <History subject={`node/${name}`} />
              <Commands lines={[pvc`node history ${name}`]} />
            </>
          ),
          Log: (
            <>
              <div class="console">
                {isReachable(node) ? <Log method="TailNodeLog" name={name} /> : <p class="display">{UNREACHABLE}</p>}
              </div>
              <Commands lines={[pvc`node log ${name} --follow`]} />
            </>
          ),
        }}
      />
    </>
  );
}
