// The cluster's members and settings, and the tabs for administrators.

import { clusterActions, editCluster } from '../actions/cluster';
import { memberActions } from '../actions/nodes';
import { nodeState } from '../model/states';
import { Button, Buttons } from '../parts/buttons';
import { Command } from '../parts/feedback';
import { Commands, Facts, Heading, Panel, Tabs } from '../parts/layout';
import { rolesOf } from '../parts/memory-map';
import { Table } from '../parts/table';
import { cluster, nodes } from '../state/store';
import { bytes, capital, exactDuration, nameOf, number, word } from '../text/format';
import { Certificates, Tokens, Users } from './cluster-access';
import { Audit } from './cluster-audit';
import { NewHosts, Upgrade } from './cluster-hosts';
import { Notifications, SingleSignOn } from './cluster-outside';

function Summary() {
  const { members, settings, disarmed, clusterId, level, recommendations = [] } = cluster.value;
  const rows = nodes.all.map((node) => ({ ...node, member: members?.find((member) => member.node === nameOf(node)) }));
  return (
    <>
      {recommendations.length > 0 && (
        <Panel title="Recommended">
          <ul class="in quiet">
            {recommendations.map((text) => (
              <li>{capital(text)}</li>
            ))}
          </ul>
        </Panel>
      )}
      <Panel title="Members">
        <Table
          rows={rows}
          id={nameOf}
          empty="There are no nodes."
          actions={(node) => memberActions(nameOf(node))}
          columns={(column) => ({
            Node: column.link('node', nameOf),
            State: column.state(nodeState),
            Roles: (row) =>
              [
                row.member?.voter ? 'voter' : row.spec?.standby ? 'standby' : word(row.spec?.role, 'NODE_ROLE'),
                ...rolesOf(nameOf(row)),
              ].join(', '),
            'Log entries behind': column.amount(({ member }) => member && (member.behind ?? 0)),
            'fsync, 99th percentile': column.amount(
              ({ member }) => member?.health?.fsyncP99Ms || undefined,
              (value) => `${number(value)} ms`,
            ),
            'Free disk space': column.amount(({ member }) => Number(member?.health?.freeBytes) || undefined, bytes),
            Note: column.long(({ member }) => member?.health?.failed || member?.health?.rebuilt),
          })}
        />
      </Panel>
      <div class="columns">
        <Panel title="Settings" tools={<Button action={editCluster(settings)} />}>
          {settings && (
            <Facts
              of={{
                Name: settings.name,
                'Web address': settings.webAddress,
                'Admission control': word(settings.admission, 'ADMISSION'),
                Balancing: word(settings.balance, 'BALANCE'),
                'Fence delay': settings.fenceDelaySeconds ? exactDuration(settings.fenceDelaySeconds) : '',
                'Hang timeout': settings.hangTimeoutSeconds ? exactDuration(settings.hangTimeoutSeconds) : 'never',
                'Migrations per node': settings.migrationsPerNode,
                'Bandwidth per migration': settings.migrationBandwidthMib
                  ? `${settings.migrationBandwidthMib} MiB/s`
                  : 'no limit',
                'Migration network': settings.migrationNetwork,
                'Storage network': settings.storageNetwork,
                'Replace a failed voter': settings.replaceVoterAfterSeconds
                  ? `after ${exactDuration(settings.replaceVoterAfterSeconds)}`
                  : 'never',
                'Floating address':
                  settings.floatingAddress && `${settings.floatingAddress} on ${settings.floatingDevice}`,
                'Strict roles': settings.strictRoles ? 'on' : 'off',
                'Feature level': level,
                ID: clusterId,
              }}
            />
          )}
        </Panel>
        <div class="stack">
          <Panel
            title="Automatic recovery"
            tools={
              <Buttons actions={[disarmed ? clusterActions.arm : clusterActions.disarm, clusterActions.shutDown]} />
            }
          >
            <p class="in quiet">
              {settings &&
                (disarmed
                  ? 'It is disabled. The VMs of a failed node stay off.'
                  : 'It is enabled. Disable it before you work on the network or the power supply.')}
            </p>
          </Panel>
          <Panel title="Backup" tools={<Buttons actions={[clusterActions.backup, clusterActions.restore]} />}>
            <p class="in quiet">
              A backup holds all settings and objects, but not the content of disks. Only a new, empty cluster can
              restore it. For VMs with their disks, see <a href="/backups">Backups</a>.
            </p>
          </Panel>
          <Panel title="Support bundle">
            <div class="in field">
              <p class="quiet">It has the state, and each host's settings and log, without secrets.</p>
              <Command text="pvc cluster report report.tar.gz" />
            </div>
          </Panel>
        </div>
      </div>
      <Commands lines={['pvc cluster status', 'pvc cluster backup pvc.backup']} />
    </>
  );
}

export const ClusterPage = () => (
  <>
    <Heading
      title="Cluster"
      about={cluster.value.leader && `PVC ${cluster.value.version}. The leader is ${cluster.value.leader}.`}
    />
    <Tabs
      base="/cluster"
      tabs={{
        Summary: <Summary />,
        Users: <Users />,
        Tokens: <Tokens />,
        'Single sign-on': <SingleSignOn />,
        Certificates: <Certificates />,
        Notifications: <Notifications />,
        Audit: <Audit />,
        Upgrade: <Upgrade />,
        'New hosts': <NewHosts />,
      }}
    />
  </>
);
