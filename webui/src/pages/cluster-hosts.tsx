// Upgrading the hosts' packages, and adding new hosts.

import { useState } from 'preact/hooks';
import { accessActions } from '../actions/access';
import { upgradeActions } from '../actions/cluster';
import { enrollmentActions, newHostActions } from '../actions/nodes';
import type { UpgradePlan } from '../api/schema';
import { Button, Menu } from '../parts/buttons';
import { Faults } from '../parts/faults';
import { Help, Loaded } from '../parts/feedback';
import { Commands, Facts, Panel } from '../parts/layout';
import { Progress } from '../parts/progress';
import { Table } from '../parts/table';
import { useQuery } from '../state/query';
import { cluster, faults, tasks } from '../state/store';
import { bytes, clock, count, mebibytes, milliseconds, nameOf, some, word } from '../text/format';

const Plan = ({ nodes, problem, help, last }: UpgradePlan) => (
  <>
    {problem && (
      <div class="in">
        <p class="warn">{problem}</p>
        <Help text={help} />
      </div>
    )}
    {last && (
      <Facts of={{ 'Last upgrade': `${last.version}, ${word(last.phase, 'UPGRADE_PHASE')}`, Reason: last.reason }} />
    )}
    <Table
      rows={nodes}
      id={(one) => one.node}
      empty="No node has answered."
      columns={(column) => ({
        Node: column.link('node', (one) => one.node),
        Installed: (one) => one.installed,
        Available: (one) => one.available,
        'Other updates': column.amount((one) => one.updates),
        Step: (one) => word(last?.nodes?.[one.node ?? '']?.step, 'UPGRADE_STEP'),
        Note: column.long((one) => one.problem || one.rebootDue),
      })}
    />
  </>
);

export function Upgrade() {
  // The check makes every host ask its package mirror, so it waits for a click.
  const [checks, setChecks] = useState(0);
  const task = tasks.all.find((one) => one.kind === 'cluster.upgrade' && one.state === 'TASK_STATE_RUNNING');
  const stopped = faults.get('upgrade-stopped');
  const plan = useQuery('PlanUpgrade', checks ? {} : null, 0, `${checks} ${task?.meta?.revision}`);
  const { begin, ...others } = upgradeActions;
  return (
    <>
      <Faults of={stopped ? [stopped] : []} />
      <Panel
        title="Upgrade"
        tools={
          <>
            <button type="button" onClick={() => setChecks(checks + 1)}>
              Check for updates
            </button>
            <Button action={stopped ? others.resume : task ? others.cancel : begin} />
            <Menu actions={() => others} />
          </>
        }
      >
        <Facts
          of={Object.fromEntries(
            (cluster.value.versions ?? []).map((one) => [`Version ${one.version || 'unknown'}`, some(one.nodes, 20)]),
          )}
        />
        {task && (
          <p class="in">
            <Progress task={task} />
          </p>
        )}
        {checks > 0 && <Loaded query={plan}>{Plan}</Loaded>}
      </Panel>
      <Commands lines={['pvc cluster upgrade --check']} />
    </>
  );
}

export function NewHosts() {
  const enrollment = useQuery('GetEnrollment', {});
  const isOpen = milliseconds(enrollment.data?.expireTime) > Date.now();
  const { open, close, expect } = enrollmentActions;
  return (
    <>
      <div class="columns">
        <Panel title="Install from the network" tools={<Button action={isOpen ? close : open} />}>
          <Loaded query={enrollment}>
            {({ expireTime, firstAddress, lastAddress, servedBy }) =>
              isOpen ? (
                <Facts
                  of={{
                    'Open until': clock(expireTime),
                    Addresses: `${firstAddress} to ${lastAddress}`,
                    'Served by': servedBy || 'no coordinator has an image for new hosts',
                  }}
                />
              ) : (
                <p class="in quiet">
                  The enrollment is closed. Open it, then boot the new server from the cluster network.
                </p>
              )
            }
          </Loaded>
        </Panel>
        <Panel title="Join an installed host" tools={<Button action={accessActions.joinToken} />}>
          <p class="in quiet">
            A host that has PVC's packages joins with a token and <code>pvc-bootstrap join</code>.
          </p>
        </Panel>
      </div>
      <Panel title="New hosts" tools={<Button action={expect} />}>
        <Loaded query={useQuery('ListNewHosts', {})}>
          {({ newHosts }) => (
            <Table
              rows={newHosts}
              id={nameOf}
              empty="No server is waiting."
              actions={(host) => newHostActions(nameOf(host))}
              columns={(column) => ({
                Code: column.mono(nameOf),
                State: (host) => word(host.state, 'NEW_HOST_STATE'),
                Node: (host) => host.order?.node,
                Hardware: column.long(
                  ({ hardware }) =>
                    hardware &&
                    `${hardware.model ?? ''} ${hardware.serial ?? ''}, ${count(hardware.cpus ?? 0, 'CPU')}, ${mebibytes(hardware.memoryMib)}`,
                ),
                Disks: column.long(({ hardware }) =>
                  hardware?.disks
                    ?.map((disk) =>
                      [disk.name, disk.serial, bytes(disk.sizeBytes), disk.used && '(holds data)']
                        .filter(Boolean)
                        .join(' '),
                    )
                    .join(', '),
                ),
                Problem: column.long((host) => host.problem),
              })}
            />
          )}
        </Loaded>
      </Panel>
      <Commands lines={['pvc node enroll --show', 'pvc node pending']} />
    </>
  );
}
