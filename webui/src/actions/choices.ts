// The lists from which forms let users choose objects of the cluster.

import { call } from '../api/call';
import { isReachable, nodeState, volumeState } from '../model/states';
import { networkName, networks, nodes, profiles, volumes } from '../state/store';
import { nameOf } from '../text/format';
import type { Choice } from './field';
import { reserved } from './permission';

export const nodeChoices = (): Choice[] =>
  nodes.all.map((node) => ({ value: nameOf(node), obstacle: isReachable(node) ? undefined : nodeState(node).text }));
export const profileChoices = (): Choice[] => profiles.all.map((profile) => ({ value: nameOf(profile) }));
export const networkChoices = (): Choice[] => [
  ...networks.all
    .map(nameOf)
    .map((value) => ({ value, label: networkName(value), obstacle: reserved(`network/${value}`) })),
  ...['upstream', 'cluster', 'storage'].map((value) => ({ value, label: `${value} (network of the hosts)` })),
];

export const imageChoices = (cd: boolean) => (): Choice[] =>
  volumes.all
    .filter((volume) => volume.spec?.image && (volume.status?.imported?.format === 'iso') === cd)
    .map((image) => ({
      value: nameOf(image),
      obstacle: volumeState(image).tone === 'ok' ? reserved(`volume/${nameOf(image)}`) : volumeState(image).text,
    }));

export async function poolChoices(): Promise<Choice[]> {
  const { pools = [] } = await call('GetStorage', {});
  return [...new Set(pools.map((pool) => pool.name ?? ''))].map((value) => ({ value }));
}

/** The nodes for VMs. For a single VM, the scheduler says which nodes can't take it, and why. */
export const targetChoices = (names: string[]) => async (): Promise<Choice[]> => {
  if (names.length > 1) return nodeChoices();
  const { findings = [] } = await call('ExplainVm', { name: names[0] });
  const choices = findings.flatMap(({ reason, text }): Choice[] => {
    if (!reason?.node) return [];
    const { node: value, current, obstacle } = reason;
    if (obstacle !== 'PLACEMENT_OBSTACLE_NONE') return [{ value, obstacle: text }];
    return [current ? { value, label: `${value} (its current node)` } : { value }];
  });
  // During an upgrade, a coordinator of an earlier release may answer without reasons.
  return choices.length ? choices : nodeChoices();
};
