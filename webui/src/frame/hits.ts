// All that the search can find: pages, tabs, objects, and actions by their labels or by the verbs of `pvc`.
import { accessActions } from '../actions/access';
import type { Action } from '../actions/action';
import { addPlan } from '../actions/backup-plans';
import { backUp } from '../actions/backups';
import { clusterActions, editCluster, upgradeActions } from '../actions/cluster';
import { importCluster } from '../actions/cluster-import';
import { addPeer, createNetwork, networkActions, reserve } from '../actions/networks';
import { enrollmentActions, memberActions, nodeActions } from '../actions/nodes';
import { addNotifier } from '../actions/notifiers';
import { addOsd } from '../actions/osds';
import { addRepository, restoreCluster } from '../actions/repositories';
import { makeRoom } from '../actions/room';
import { createAffinity, firewallActions } from '../actions/rules';
import { takeSnapshot } from '../actions/snapshots';
import { storageActions } from '../actions/storage';
import { importVm } from '../actions/vm-copy';
import { createProfile, createVm, defineVm } from '../actions/vm-create';
import { deviceActions } from '../actions/vm-devices';
import { vmPowerActions } from '../actions/vm-power';
import { vmSettingActions } from '../actions/vm-settings';
import { adoptVolume, createImage, createVolume, volumeActions } from '../actions/volumes';
import type { Network, Node, Repository, Vm, Volume } from '../api/schema';
import type { Hit } from '../model/search';
import { descriptionOf, nodeState, vmState } from '../model/states';
import { subnetsOf } from '../pages/network';
import { begin } from '../parts/action-dialog';
import type { Actions } from '../parts/buttons';
import { go } from '../state/route';
import { cluster, networkName, networks, nodes, vms, volumes } from '../state/store';
import { nameOf } from '../text/format';
import { SECTIONS } from './sections';
import { OBJECT_TABS, SECTION_TABS, tabsAt } from './tabs';

export interface Known {
  addresses(vm: Vm): string[];
  repositories: Repository[];
}

const PAGE_WORDS: Record<string, string> = {
  '/': 'status',
  '/vms': 'vm',
  '/nodes': 'node hosts',
  '/networks': 'network fabric',
  '/backups': 'backup',
  '/images': 'image profile profiles',
  '/tasks': 'task fault',
};

const place = (kind: string, label: string, path: string, note = '', keywords = ''): Hit => ({
  kind,
  label,
  note,
  keywords,
  open: () => go(path),
});

const tabs = (base: string, all: Record<string, string>, note: string) =>
  tabsAt(base, all).map(({ label, path, keywords }) => place('Tab', label, path, note, keywords));

const actions = (note: string, ...groups: Actions[]) =>
  groups
    .flatMap((group): Action[] => Object.values(group))
    .map((action) => ({
      kind: 'Action',
      label: action.label,
      note,
      keywords: typeof action.command === 'string' ? action.command : action.command({}),
      open: () => begin(action),
    }));

function ofVm(vm: Vm, { repositories }: Known): Hit[] {
  const name = nameOf(vm);
  return [
    ...Object.entries({ Console: 'serial', Screen: 'screen', Log: 'log' }).map(([label, view]) =>
      place('Tab', label, `/vms/${name}?view=${view}`, name, `pvc vm ${view}`),
    ),
    ...tabs(`/vms/${name}`, OBJECT_TABS.vms, name),
    ...actions(name, vmPowerActions([name]), vmSettingActions(vm), deviceActions(name), [
      takeSnapshot({ vm: name }),
      backUp([name], repositories),
      makeRoom(vm),
    ]),
  ];
}

function ofNode(node: Node): Hit[] {
  const name = nameOf(node);
  return [...tabs(`/nodes/${name}`, OBJECT_TABS.nodes, name), ...actions(name, nodeActions(node), memberActions(name))];
}

function ofNetwork(network: Network): Hit[] {
  const number = nameOf(network);
  const note = `${networkName(number)} ${number}`;
  const { edit, remove, ...nat } = networkActions(network);
  const { Summary, Events } = OBJECT_TABS.networks;
  const managed = network.spec?.managed;
  return [
    ...tabs(`/networks/${number}`, managed ? OBJECT_TABS.networks : { Summary, Events }, note),
    ...actions(note, [edit, remove], ...(managed ? [nat, firewallActions(network), [reserve(number)]] : [])),
  ];
}

const ofVolume = (volume: Volume) =>
  actions(nameOf(volume), volumeActions(volume), volume.spec?.image ? [] : [takeSnapshot({ volume: nameOf(volume) })]);

const general = ({ repositories }: Known) => [
  ...actions(
    '',
    [createVm(), importVm, importCluster, adoptVolume, createProfile, createAffinity],
    defineVm,
    createImage,
    createVolume,
  ),
  ...actions('Networks', createNetwork, [addPeer]),
  ...actions('Storage', storageActions, [addOsd()]),
  ...actions('Backups', addRepository, [addPlan(repositories), restoreCluster]),
  ...actions('Notifications', addNotifier),
  ...actions('Cluster', [editCluster(cluster.value.settings)], clusterActions, accessActions),
  ...actions('Cluster', upgradeActions, enrollmentActions),
];

/** An object's own tabs and actions are there if one of `words` is its name. */
export function allHits(words: string[], known: Known): Hit[] {
  const named = <T>(get: (name: string) => T | undefined) => [...new Set(words.flatMap((word) => get(word) ?? []))];
  const network = (word: string) => networks.all.find((one) => [nameOf(one), one.spec?.description].includes(word));
  return [
    ...SECTIONS.map(({ label, path }) => place('Page', label, path, '', PAGE_WORDS[path])),
    ...nodes.all.map((node) =>
      place('Node', nameOf(node), `/nodes/${nameOf(node)}`, `${nodeState(node).text} ${node.status?.address ?? ''}`),
    ),
    ...vms.all.map((vm) =>
      place(
        'VM',
        nameOf(vm),
        `/vms/${nameOf(vm)}`,
        [vmState(vm).text, ...known.addresses(vm), ...(vm.spec?.tags ?? []), descriptionOf(vm)].join(' '),
      ),
    ),
    ...networks.all.map((one) =>
      place('Network', networkName(nameOf(one)), `/networks/${nameOf(one)}`, `${one.vni} ${subnetsOf(one)}`),
    ),
    ...volumes.all.map((one) => place(one.spec?.image ? 'Image' : 'Volume', nameOf(one), `/volumes/${nameOf(one)}`)),
    ...SECTIONS.flatMap(({ label, path }) => tabs(path, SECTION_TABS[path] ?? {}, label)),
    ...named((name) => vms.get(name)).flatMap((vm) => ofVm(vm, known)),
    ...named((name) => nodes.get(name)).flatMap(ofNode),
    ...named(network).flatMap(ofNetwork),
    ...named((name) => volumes.get(name)).flatMap(ofVolume),
    ...general(known),
  ];
}
