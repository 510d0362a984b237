// "Can they talk?": what the firewall does with a connection between two VMs or addresses.
import { useState } from 'preact/hooks';
import type { Values } from '../actions/action';
import { NO_FLAG, text } from '../actions/field';
import { asError } from '../api/error';
import { canTalk, type Service, type Site } from '../model/reach';
import { cluster, networks, nodes, vms } from '../state/store';
import { State } from './icon';
import { Inputs } from './input';
import { Panel } from './layout';
import { useAddresses } from './vm-table';

const FIELDS = [
  text('_from', 'From', NO_FLAG, { hint: 'VM or address' }),
  text('_to', 'To', NO_FLAG, { hint: 'VM or address' }),
  text('_service', 'Port', NO_FLAG, { hint: '22, udp 53, ping' }),
];
const ANSWERS = {
  yes: { text: 'Yes.', tone: 'ok' },
  no: { text: 'No.', tone: 'bad' },
  unknown: { text: 'Not known.', tone: 'warn' },
} as const;

function parseService(typed: string): Service {
  if (typed === 'ping') return { protocol: 'ping', port: 0 };
  const [, protocol = 'tcp', port] = /^(tcp|udp|sctp)?[ /:]*([1-9]\d*)$/.exec(typed) ?? [];
  if (!(Number(port) < 65_536)) throw new Error('Type a port such as "22" or "udp 53", or "ping".');
  return { protocol, port: Number(port) };
}

function answers(site: Site, values: Values) {
  const [from, to, service] = FIELDS.map(({ path }) => values[path]?.trim().toLowerCase());
  if (!from || !to || !service) return null;
  try {
    return canTalk(site, from, to, parseService(service)).map(({ answer, path, reason }) => (
      <p>
        <b>
          <State {...ANSWERS[answer]} />
        </b>{' '}
        {reason} <span class="faint small">{path}</span>
      </p>
    ));
  } catch (error) {
    return <p class="quiet">{asError(error).message}</p>;
  }
}

export function Reach() {
  const [values, setValues] = useState<Values>({ _service: 'ping' });
  const site = {
    vms: vms.all,
    networks: networks.all,
    nodes: nodes.all,
    floatingAddress: cluster.value.settings?.floatingAddress,
    addresses: useAddresses(),
  };
  return (
    <Panel title="Can they talk?">
      <form class="in stack reach" onSubmit={(event) => event.preventDefault()}>
        <Inputs
          fields={FIELDS}
          values={values}
          change={(path, value) => setValues((old) => ({ ...old, [path]: value }))}
        />
        <div role="status">
          {answers(site, values)}
          <p class="faint small">
            By PVC's rules for a new connection. No packet is sent. Firewalls and routes in guests or outside, the spoof
            check and faults are not considered.
          </p>
        </div>
      </form>
    </Panel>
  );
}
