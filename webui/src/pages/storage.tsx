// Storage pools, and Ceph with its OSDs.

import { addOsd, osdActions } from '../actions/osds';
import { poolActions, storageActions } from '../actions/storage';
import { adoptVolume, createVolume } from '../actions/volumes';
import type { CephStatus, Osd, StoragePool } from '../api/schema';
import { Button, Buttons, Menu } from '../parts/buttons';
import { Help, Loaded } from '../parts/feedback';
import { State } from '../parts/icon';
import { Commands, Facts, Heading, Panel, Tabs } from '../parts/layout';
import { SpaceMap } from '../parts/space-map';
import { Table } from '../parts/table';
import { Charts, useUsage } from '../parts/usage';
import { useQuery } from '../state/query';
import { parameter } from '../state/route';
import { volumes } from '../state/store';
import { bytes, count, duration, number, sum } from '../text/format';
import { Volumes } from './volumes';

const poolId = ({ name = '', node }: StoragePool) => (node ? `${name}/${node}` : name);

function Pools() {
  const query = useQuery('GetStorage', {}, 15);
  const usage = useUsage('pool');
  const { addPool, addCephPool } = storageActions;
  const charted = parameter('pool') || poolId(query.data?.pools?.[0] ?? {});
  return (
    <>
      <SpaceMap />
      <Panel title="Pools" tools={<Buttons actions={query.data?.ceph ? [addPool, addCephPool] : [addPool]} />}>
        <Loaded query={query}>
          {({ pools }) => (
            <Table
              rows={pools}
              id={poolId}
              empty="There are no pools."
              actions={poolActions}
              columns={(column) => ({
                Name: { value: poolId, show: (pool) => <a href={`/storage?pool=${poolId(pool)}`}>{poolId(pool)}</a> },
                Used: column.share(
                  (pool) => pool.usedBytes,
                  (pool) => Number(pool.usedBytes ?? 0) + Number(pool.freeBytes ?? 0),
                ),
                'Expected to be full': column.time((pool) => usage.get(poolId(pool))?.fullTime),
                Volumes: column.amount((pool) => pool.volumes ?? 0),
                Kind: (pool) => pool.kind,
                Location: (pool) => pool.path || (pool.copies ? count(pool.copies, 'replica') : ''),
                Problem: { value: (pool) => pool.problem, look: 'long bad' },
              })}
            />
          )}
        </Loaded>
      </Panel>
      {charted && <Charts title={`History of ${charted}`} subject={`pool/${charted}`} kinds={['Space']} />}
      <Commands lines={['pvc storage pool list', 'pvc usage pool']} />
    </>
  );
}

function CephState({ ceph, osds }: { ceph: CephStatus; osds?: Osd[] }) {
  const { setFlag, clearFlag, disconnect } = storageActions;
  return (
    <>
      <Panel title="Ceph" tools={<Buttons actions={ceph.own ? [setFlag, clearFlag] : [disconnect]} />}>
        <Facts
          of={{
            Health: (
              <State
                text={ceph.health || 'no monitor answers'}
                tone={ceph.health === 'ok' ? 'ok' : ceph.health === 'warning' ? 'warn' : 'bad'}
              />
            ),
            'Fully replicated': ceph.health && `${number(Math.floor((ceph.completePercent ?? 0) * 10) / 10)} %`,
            'Recovery ends in': Number(ceph.recoverySeconds) > 0 && duration(Number(ceph.recoverySeconds)),
            Monitors: ceph.monitors?.join(', '),
            FSID: ceph.fsid,
          }}
        />
        {ceph.problems?.map((problem) => (
          <div class="in">
            <p class="warn">{problem.message}</p>
            <Help text={problem.help} />
            <p class="faint small">{problem.detail}</p>
          </div>
        ))}
      </Panel>
      <Panel title="OSDs" tools={ceph.own && <Button action={addOsd()} />}>
        <Table
          rows={osds}
          id={(osd) => `osd.${osd.id ?? 0}`}
          empty="There are no OSDs. The page of each node lists its disks."
          actions={ceph.own ? osdActions : undefined}
          columns={(column) => ({
            OSD: (osd) => `osd.${osd.id ?? 0}`,
            State: column.state(({ up, takesData }) => ({
              text: `${up ? 'up' : 'down'}, ${takesData ? 'in' : 'out'}`,
              tone: !up ? 'bad' : takesData ? 'ok' : 'warn',
            })),
            Node: column.link('node', (osd) => osd.node),
            Used: column.share(
              (osd) => osd.usedBytes,
              (osd) => osd.sizeBytes,
            ),
            Latency: column.amount(
              (osd) => (osd.up ? (osd.latencyMilliseconds ?? 0) : undefined),
              (value) => `${value} ms`,
            ),
            Class: (osd) => osd.deviceClass,
            Device: (osd) => [osd.device, osd.deviceId].join(' '),
          })}
        />
      </Panel>
    </>
  );
}

function Ceph() {
  const query = useQuery('GetStorage', {}, 10);
  return (
    <>
      <Loaded query={query}>
        {({ ceph, osds }) =>
          ceph ? (
            <CephState ceph={ceph} osds={osds} />
          ) : (
            <Panel title="Ceph" tools={<Buttons actions={[storageActions.init, storageActions.connect]} />}>
              <p class="in quiet">
                The cluster does not use Ceph. Set it up on the nodes, or connect a Ceph cluster that you have.
              </p>
            </Panel>
          )
        }
      </Loaded>
      <Commands lines={['pvc storage status', 'pvc storage osd list']} />
    </>
  );
}

export const StoragePage = () => (
  <>
    <Heading
      title="Storage"
      about={`${bytes(sum(volumes.all, (volume) => volume.status?.sizeBytes))} in ${count(volumes.all.length, 'volume')}, including images`}
    >
      <Button action={createVolume.upload} />
      <Button action={createVolume.blank} look="main" />
      <Menu actions={() => ({ adoptVolume })} />
    </Heading>
    <Tabs base="/storage" tabs={{ Pools: <Pools />, Volumes: <Volumes />, Ceph: <Ceph /> }} />
  </>
);
