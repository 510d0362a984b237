// What has happened to an object, and why it is in its present state.
import type { Event, Explanation, Finding } from '../api/schema';
import { type Query, useQuery } from '../state/query';
import { clock, some } from '../text/format';
import { Loaded } from './feedback';
import { Panel, Subject } from './layout';

export function Events({ events = [], subjects }: { events?: Event[]; subjects?: boolean }) {
  if (!events.length) return <p class="in quiet">No events.</p>;
  return (
    <ul class="in events">
      {events.map(({ time, subject, text, actor = 'pvc' }) => (
        <li>
          <time dateTime={time}>{clock(time)}</time>
          <span>
            {subjects && (
              <>
                <Subject of={subject} />:{' '}
              </>
            )}
            {text}
            {!/^(pvc$|node\/)/.test(actor) && <span class="faint">, by {actor}</span>}
          </span>
        </li>
      ))}
    </ul>
  );
}

export function History({ subject, limit, version }: { subject?: string; limit?: number; version?: string }) {
  const query = useQuery('ListEvents', { subject, limit }, 10, version);
  return (
    <Panel title="Events">
      <Loaded query={query}>{({ events }) => <Events events={events} subjects={!subject} />}</Loaded>
    </Panel>
  );
}

/** Nodes about which the same is said share one line. */
function joinNodes(findings: Finding[]): Finding[] {
  const ofNodes = findings.filter(({ reason }) => reason);
  return findings.flatMap((finding) => {
    if (!ofNodes.includes(finding)) return finding;
    const same = ofNodes.filter(({ text }) => text === finding.text);
    return same[0] === finding ? { ...finding, topic: some(same.map(({ reason }) => reason?.node ?? '')) } : [];
  });
}

export const Why = ({ title, query }: { title: string; query: Query<Explanation> }) => (
  <Panel title={title}>
    <Loaded query={query}>
      {({ findings = [] }) => (
        <ul class="in">
          {joinNodes(findings).map(({ topic, text, time }) => (
            <li class="finding">
              <span>{topic}</span>
              <span>
                {text} {time && <span class="faint">({clock(time)})</span>}
              </span>
            </li>
          ))}
        </ul>
      )}
    </Loaded>
  </Panel>
);
