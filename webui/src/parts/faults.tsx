// Faults, each with what helps.
import { acknowledge } from '../actions/cluster';
import { nodeActions } from '../actions/nodes';
import { makeRoom } from '../actions/room';
import type { Fault } from '../api/schema';
import { backupFaultPage } from '../model/backups';
import { faultTitle, troubleshootingAddress } from '../model/faults';
import { nodes, vms } from '../state/store';
import { capital, clock, nameOf } from '../text/format';
import { Button } from './buttons';
import { Help } from './feedback';
import { Icon } from './icon';
import { Subject } from './layout';

/** The router leaves links with a target to the browser. */
export const TroubleshootingLink = ({ fault }: { fault: Fault }) => (
  <a href={troubleshootingAddress(fault)} target="_blank" rel="noopener">
    Troubleshooting
  </a>
);

/** For the waiting VM with the highest priority. */
export function FirstWaiting() {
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

export function FaultCard({ fault }: { fault: Fault }) {
  const node = nodes.get(fault.subject?.match(/^node\/(.*)/)?.[1]);
  const title = faultTitle(fault);
  const page = backupFaultPage(fault);
  const acknowledged = fault.state === 'FAULT_STATE_ACKNOWLEDGED';
  const tone = acknowledged ? 'off' : fault.severity === 'SEVERITY_CRITICAL' ? 'bad' : 'warn';
  return (
    <li class={`fault tone-${tone}`}>
      <div class="line">
        <span class={tone}>
          <Icon name={tone} />
        </span>
        <b class="grow">
          {fault.subject?.includes('/') ? (
            <>
              <Subject of={fault.subject} />: {title}
            </>
          ) : (
            capital(title)
          )}
        </b>
        <span class="faint small">since {clock(fault.firstTime)}</span>
      </div>
      <p>{fault.message}</p>
      <Help text={fault.help} />
      <div class="line wrap">
        {node && fault.help?.includes('--confirm-off') && <Button action={nodeActions(node).confirmOff} />}
        {nameOf(fault) === 'vms-wait-for-a-node' && <FirstWaiting />}
        {page && (
          <a class="button" href={page.path}>
            {page.label}
          </a>
        )}
        {acknowledged ? (
          <span class="faint">Acknowledged by {fault.acknowledgedBy}</span>
        ) : (
          <Button look="plain" action={acknowledge(nameOf(fault))} />
        )}
        <TroubleshootingLink fault={fault} />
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
