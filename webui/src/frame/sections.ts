// The sections of the interface: their addresses, pages and keys.
import type { ComponentType } from 'preact';
import { BackupFilesPage } from '../pages/backup-files';
import { BackupsPage } from '../pages/backups';
import { ClusterPage } from '../pages/cluster';
import { ImagesPage } from '../pages/images';
import { NetworkPage } from '../pages/network';
import { NetworksPage } from '../pages/networks';
import { NodePage } from '../pages/node';
import { NodesPage } from '../pages/nodes';
import { OverviewPage } from '../pages/overview';
import { ReportsPage } from '../pages/reports';
import { RulesPage } from '../pages/rules';
import { StoragePage } from '../pages/storage';
import { TasksPage } from '../pages/tasks';
import { VmPage } from '../pages/vm';
import { VmsPage } from '../pages/vms';
import { VolumePage } from '../pages/volumes';
import type { IconName } from '../parts/icon';

interface Section {
  path: string;
  label: string;
  icon: IconName /** Pressed after G. */;
  key: string;
  page: ComponentType /** It is in the bar at the bottom of a phone. */;
  phone?: boolean;
}

export const SECTIONS: Section[] = [
  { path: '/', label: 'Overview', icon: 'overview', key: 'o', page: OverviewPage, phone: true },
  { path: '/vms', label: 'VMs', icon: 'vms', key: 'v', page: VmsPage, phone: true },
  { path: '/nodes', label: 'Nodes', icon: 'nodes', key: 'n', page: NodesPage, phone: true },
  { path: '/networks', label: 'Networks', icon: 'networks', key: 'w', page: NetworksPage },
  { path: '/storage', label: 'Storage', icon: 'storage', key: 's', page: StoragePage },
  { path: '/backups', label: 'Backups', icon: 'backups', key: 'b', page: BackupsPage },
  { path: '/images', label: 'Images', icon: 'images', key: 'i', page: ImagesPage },
  { path: '/rules', label: 'Affinity rules', icon: 'rules', key: 'a', page: RulesPage },
  { path: '/tasks', label: 'Tasks & faults', icon: 'tasks', key: 't', page: TasksPage, phone: true },
  { path: '/reports', label: 'Reports', icon: 'reports', key: 'r', page: ReportsPage },
  { path: '/cluster', label: 'Cluster', icon: 'cluster', key: 'c', page: ClusterPage },
];

/** The pages of single objects, such as /vms/web1. */
export const OBJECT_PAGES = new Map<string, ComponentType<{ name: string }>>([
  ['vms', VmPage],
  ['nodes', NodePage],
  ['networks', NetworkPage],
  ['volumes', VolumePage],
  ['backup-files', BackupFilesPage],
]);

/** For object pages without a section of their own: the one that they belong to. */
export const PARENTS = new Map([
  ['volumes', '/storage'],
  ['backup-files', '/backups'],
]);
