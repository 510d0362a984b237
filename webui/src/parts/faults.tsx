// Faults, each with what helps.
import { acknowledge } from '../actions/cluster';
import { nodeActions } from '../actions/nodes';
import { makeRoom } from '../actions/room';
import type { Fault } from '../api/schema';
import { nodes, urgency, vms } from '../state/store';
import { clock, nameOf } from '../text/format';
import { Button } from './buttons';
import { Help } from './feedback';
import { Icon } from './icon';
import { Subject } from './layout';

/** For the waiting VM with the highest priority. */
function FirstWaiting() {
  const [vm] = vms.all
    .filter((one) => one.status?.waits)
    .sort((a, b) => (b.spec?.priority ?? 0) - (a.spec?.priority ?? 0));
  return vm ? (
    <>
      <Button action={makeRoom(vm)} />
      <a class="button" href={`/vms/${nameOf(vm)}`}>
        Why?
      </a>
    </>
  ) : null;
}

function FaultCard({ fault }: { fault: Fault }) {
  const node = nodes.get(fault.subject?.match(/^node\/(.*)/)?.[1]);
  const acknowledged = fault.state === 'FAULT_STATE_ACKNOWLEDGED';
  const tone = acknowledged ? 'off' : urgency(fault) ? 'bad' : 'warn';
  return (
    <li class={`fault tone-${tone}`}>
      <div class="line">
        <span class={tone}>
          <Icon name={tone} />
        </span>
        <b class="grow">
          <Subject of={fault.subject} />
        </b>
        <span class="faint small">since {clock(fault.firstTime)}</span>
      </div>
      <p>{fault.message}</p>
      <Help text={fault.help} />
      <div class="line wrap">
        {node && fault.help?.includes('--confirm-off') && <Button action={nodeActions(node).confirmOff} />}
        {nameOf(fault) === 'vms-wait-for-a-node' && <FirstWaiting />}
        {acknowledged ? (
          <span class="faint">Acknowledged by {fault.acknowledgedBy}</span>
        ) : (
          <Button action={acknowledge(nameOf(fault))} />
        )}
      </div>
    </li>
  );
}

export const Faults = ({ of }: { of: Fault[] }) =>
  of.length ? (
    <ul class="faults" aria-label="Faults">
      {of.map((fault) => (
        <FaultCard key={nameOf(fault)} fault={fault} />
      ))}
    </ul>
  ) : null;
