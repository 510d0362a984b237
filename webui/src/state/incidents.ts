// The stored incidents. The watch does not carry them, so they are fetched when nodes or faults change.
import { signal } from '@preact/signals';
import { useEffect } from 'preact/hooks';
import type { Fault, Incident, Node } from '../api/schema';
import { isDown, nodeState } from '../model/states';
import { count, nameOf, some } from '../text/format';
import { useQuery } from './query';
import { faults, leaderMissing, newFaults, nodes } from './store';

export const openIncidents = signal<Incident[]>([]);

/** Keeps `openIncidents` up to date. */
export function useOpenIncidents() {
  const version = [...nodes.all.map((node) => nodeState(node).text), ...faults.all.map(nameOf)].join();
  const { data } = useQuery('ListIncidents', { open: true }, openIncidents.value.length ? 3 : 30, version);
  useEffect(() => {
    if (data) openIncidents.value = data.incidents ?? [];
  }, [data]);
}

/** All incidents, newest first. */
export function useIncidents() {
  const query = useQuery('ListIncidents', {}, 20, openIncidents.value.map((one) => one.meta?.revision).join());
  return { ...query, data: query.data && [...(query.data.incidents ?? [])].reverse() };
}

export const isOfNode = (incident: Incident, node: Node) =>
  incident.kind === 'INCIDENT_KIND_NODE' && incident.nodes?.[0] === nameOf(node);

/** Leaves out the faults that an open incident explains. */
export const unexplained = (all: Fault[]) =>
  all.filter((fault) => !openIncidents.value.some((incident) => incident.faults?.includes(nameOf(fault))));

/** A few words for the title of the tab. They need only the watch, which also runs in a hidden tab. */
export function alarm(): string {
  if (leaderMissing.value) return 'No leader';
  const down = nodes.all.filter(isDown).map(nameOf);
  if (down.length) return `${some(down, 2)} failed`;
  return newFaults().length ? count(newFaults().length, 'fault') : '';
}
