// "Make room": shows which VMs would migrate so that another one can start, and then carries that out.

import { call, finish } from '../api/call';
import type { FitPlan, Vm } from '../api/schema';
import { count, mebibytes, nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { type Action, action } from './action';

function planned(base: Action, name: string, plan: FitPlan): Action {
  const { outcome, node, memoryMissingMib, vcpusMissing = 0, migrations: moves = [] } = plan;
  if (outcome === 'FIT_OUTCOME_NO_ELIGIBLE_NODE')
    return { ...base, obstacle: `Free capacity would not help. The page of ${name} says why each node can't take it.` };
  const lack = `${node} lacks ${Number(memoryMissingMib) ? mebibytes(memoryMissingMib) : count(vcpusMissing, 'vCPU')}`;
  if (outcome === 'FIT_OUTCOME_NO_PLAN')
    return {
      ...base,
      obstacle: `${lack}, and no live migrations were found that free enough on any node. Shut other VMs down, or make ${name} smaller.`,
    };
  // A second try leaves out the moves that have worked.
  const left = [...moves];
  return {
    ...base,
    confirm: moves.length
      ? `${lack}. Keep this dialog open while these VMs migrate. The plan does not consider spare capacity, and another waiting VM may take the freed capacity first.`
      : `${name} fits on ${node} already.`,
    preview: async () =>
      moves
        .map(({ vm, to, memoryMib }) => `${vm} (${mebibytes(memoryMib)}) migrates from ${node} to ${to}`)
        .concat(`${name} starts`),
    command: [...moves.map(({ vm = '', to = '' }) => pvc`vm migrate ${vm} --node ${to}`), pvc`vm start ${name}`].join(
      ' && ',
    ),
    async run(_, { progress, signal }) {
      for (const { vm, to } of [...left]) {
        progress(`${vm} migrates to ${to}…`);
        await finish(await call('MigrateVm', { name: vm, node: to, method: 'MIGRATION_METHOD_LIVE' }, signal));
        left.shift();
        signal?.throwIfAborted();
      }
      return call('StartVm', { name }, signal).catch(async (error) => {
        // The cluster starts a waiting VM by itself, and may have been faster.
        const { desired, status } = await call('GetVm', { name });
        if (desired !== 'POWER_ON' || status?.waits || status?.phase === 'VM_PHASE_FAILED') throw error;
      });
    },
  };
}

export function makeRoom(vm: Vm): Action {
  const name = nameOf(vm);
  const base = action('Make room', 'MigrateVm', { name }, pvc`vm fit ${name}`, { title: `Make room for ${name}` });
  return { ...base, prepare: async () => planned(base, name, await call('PlanFit', { name })) };
}
