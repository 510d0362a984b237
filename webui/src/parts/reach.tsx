// "Can they talk?": what the firewall does with a connection between two VMs or addresses.
import { useEffect, useState } from 'preact/hooks';
import type { Values } from '../actions/action';
import { NO_FLAG, text } from '../actions/field';
import type { RequestOf } from '../api/call';
import type { ConnectivityProtocol } from '../api/schema';
import { useQuery } from '../state/query';
import { networks } from '../state/store';
import { capital, sum } from '../text/format';
import { State } from './icon';
import { Inputs } from './input';
import { Panel } from './layout';

const FIELDS = [
  text('_from', 'From', NO_FLAG, { hint: 'VM or address' }),
  text('_to', 'To', NO_FLAG, { hint: 'VM or address' }),
  text('_service', 'Port', NO_FLAG, { hint: '22, udp 53, ping' }),
];
const VERDICTS = {
  CONNECTIVITY_VERDICT_ALLOWED: { text: 'Yes.', tone: 'ok' },
  CONNECTIVITY_VERDICT_BLOCKED: { text: 'No.', tone: 'bad' },
  CONNECTIVITY_VERDICT_UNKNOWN: { text: 'Not known.', tone: 'warn' },
  CONNECTIVITY_VERDICT_UNSPECIFIED: { text: 'Not known.', tone: 'warn' },
} as const;
const PROTOCOLS: Record<string, ConnectivityProtocol> = {
  tcp: 'CONNECTIVITY_PROTOCOL_TCP',
  udp: 'CONNECTIVITY_PROTOCOL_UDP',
  sctp: 'CONNECTIVITY_PROTOCOL_SCTP',
};
/** The request is sent when nothing was typed for this long. */
const DEBOUNCE_MS = 300;

function parseService(typed: string): RequestOf<'CheckConnectivity'> | undefined {
  if (typed === 'ping') return { protocol: 'CONNECTIVITY_PROTOCOL_PING' };
  const [, protocol = 'tcp', port] = /^(tcp|udp|sctp)?[ /:]*([1-9]\d{0,4})$/.exec(typed) ?? [];
  return port ? { protocol: PROTOCOLS[protocol], port: Number(port) } : undefined;
}

function Paths({ request }: { request: RequestOf<'CheckConnectivity'> }) {
  const revisions = sum(networks.all, (network) => network.meta?.revision);
  const { data, error, note } = useQuery('CheckConnectivity', request, 5, revisions);
  if (error || !data) return <p class="quiet">{error?.message ?? note}</p>;
  return (
    <>
      {data.paths?.map(
        ({ verdict = 'CONNECTIVITY_VERDICT_UNKNOWN', steps = [], sourceAddress, destinationAddress }) => (
          <p>
            <b>
              <State {...VERDICTS[verdict]} />
            </b>{' '}
            {steps.map((step) => `${step.vm ? step.text : capital(step.text)}. `)}
            <span class="faint small">
              {sourceAddress || request.source} to {destinationAddress || request.destination}
            </span>
          </p>
        ),
      )}
    </>
  );
}

function Result({ values }: { values: Values }) {
  const [source, destination, typed] = FIELDS.map(({ path }) => values[path]?.trim().toLowerCase());
  if (!source || !destination || !typed) return null;
  const service = parseService(typed);
  if (!service) return <p class="quiet">Type a port such as "22" or "udp 53", or "ping".</p>;
  return <Paths request={{ source, destination, ...service }} />;
}

export function Reach() {
  const [values, setValues] = useState<Values>({ _service: 'ping' });
  const [debounced, setDebounced] = useState(values);
  useEffect(() => {
    const timer = setTimeout(() => setDebounced(values), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [values]);
  return (
    <Panel title="Can they talk?">
      <form class="in stack reach" onSubmit={(event) => event.preventDefault()}>
        <Inputs
          fields={FIELDS}
          values={values}
          change={(path, value) => setValues((old) => ({ ...old, [path]: value }))}
        />
        <div role="status">
          {debounced === values && <Result values={values} />}
          <p class="faint small">
            Based on PVC's rules for a new connection. No packet is sent. Firewalls and routes in guests or outside, the
            spoof check and faults are not considered.
          </p>
        </div>
      </form>
    </Panel>
  );
}
