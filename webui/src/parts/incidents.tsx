// Incidents in the cluster's own words: open ones as cards, and a table of any.
import { useState } from 'preact/hooks';
import { nodeActions } from '../actions/nodes';
import type { Fault, Incident } from '../api/schema';
import { openIncidents, unexplained } from '../state/incidents';
import { faults, nodes } from '../state/store';
import { clock, count, nameOf } from '../text/format';
import { Button } from './buttons';
import { FaultCard, Faults, FirstWaiting } from './faults';
import { Help } from './feedback';
import { Icon, State } from './icon';
import { Table } from './table';

const toneOf = ({ severity }: Incident) => (severity === 'SEVERITY_CRITICAL' ? 'bad' : 'warn');

function IncidentCard({ incident }: { incident: Incident }) {
  const [expanded, setExpanded] = useState(false);
  const node = incident.kind === 'INCIDENT_KIND_NODE' ? nodes.get(incident.nodes?.[0]) : undefined;
  const following = (incident.faults ?? []).flatMap((name) => faults.get(name) ?? []);
  const tone = toneOf(incident);
  return (
    <li class={`fault incident tone-${tone}`}>
      <div class="line">
        <span class={tone}>
          <Icon name={tone} />
        </span>
        <b class="grow">{node ? <a href={`/nodes/${nameOf(node)}`}>{incident.title}</a> : incident.title}</b>
        <span class="faint small">since {clock(incident.startTime)}</span>
      </div>
      <p>{incident.sentences?.join(' ')}</p>
      <Help text={incident.help} />
      <div class="line wrap">
        {node && incident.help?.includes('--confirm-off') && <Button action={nodeActions(node).confirmOff} />}
        {incident.faults?.includes('vms-wait-for-a-node') && <FirstWaiting />}
        {following.length > 0 && (
          <button type="button" class="plain" aria-expanded={expanded} onClick={() => setExpanded(!expanded)}>
            {expanded ? 'Hide' : 'Show'} {count(following.length, 'fault')}
          </button>
        )}
      </div>
      {expanded && <Faults of={following} />}
    </li>
  );
}

/** One card for each cause: the open incidents, then the faults that they do not explain. */
export function Causes({
  incidents = openIncidents.value,
  of,
  limit = Infinity,
}: {
  incidents?: Incident[];
  of: Fault[];
  limit?: number;
}) {
  const cards = [
    ...incidents.map((incident) => <IncidentCard key={nameOf(incident)} incident={incident} />),
    ...unexplained(of).map((fault) => <FaultCard key={nameOf(fault)} fault={fault} />),
  ];
  if (!cards.length) return null;
  return (
    <>
      <ul class="faults" aria-label="Incidents and faults">
        {cards.slice(0, limit)}
      </ul>
      {cards.length > limit && <a href="/tasks">{cards.length - limit} more</a>}
    </>
  );
}

export const IncidentTable = ({ incidents }: { incidents: Incident[] }) => (
  <Table
    whole
    rows={incidents}
    id={nameOf}
    empty="No host was down, and the quorum was never lost."
    columns={(column) => ({
      Incident: {
        value: (incident) => incident.title,
        show: (incident) => (
          <>
            <State text={incident.title ?? ''} tone={incident.closed ? 'off' : toneOf(incident)} />
            <p class="quiet">
              <span class="phone-only">{clock(incident.startTime)}</span>
              {incident.sentences?.join(' ')}
            </p>
          </>
        ),
        look: 'long',
      },
      Started: { ...column.time((incident) => incident.startTime), look: 'mono wide-only' },
    })}
  />
);
