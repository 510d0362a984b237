// "Make room": shows which VMs would migrate so that another one can start, and then carries that out.

import { call, finish } from '../api/call';
import type { Vm } from '../api/schema';
import { planRoom, type RoomPlan } from '../model/room';
import { nodes, rules, vms } from '../state/store';
import { mebibytes, nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { type Action, action } from './action';
import { reserved } from './permission';

const explain = async (name: string) => (await call('ExplainVm', { name })).findings ?? [];

const mayMove = (name: string) => !reserved(`vm/${name}`);

function planned(base: Action, name: string, plan?: RoomPlan): Action {
  if (!plan)
    return { ...base, obstacle: `More room would not help. The page of ${name} says why each node can't take it.` };
  const { node, lackingMib, moves } = plan;
  const lack = `${node} lacks ${lackingMib ? mebibytes(lackingMib) : 'vCPUs'}`;
  if (!moves)
    return {
      ...base,
      obstacle: `${lack}, and no live migrations were found that free enough on any node. Shut other VMs down, or make ${name} smaller.`,
    };
  // A second try leaves out the moves that have worked.
  const left = [...moves];
  return {
    ...base,
    confirm: moves.length
      ? `${lack}. Keep this dialog open while these VMs migrate. The plan does not consider "should" rules and spare capacity, and another VM that waits may take the room first.`
      : `${node} has room already.`,
    preview: async () =>
      moves
        .map(({ vm, to }) => `${nameOf(vm)} (${mebibytes(vm.spec?.memoryMib)}) migrates from ${node} to ${to}`)
        .concat(`${name} starts`),
    command: [...moves.map(({ vm, to }) => pvc`vm migrate ${nameOf(vm)} --node ${to}`), pvc`vm start ${name}`].join(
      ' && ',
    ),
    async run(_, { progress, signal }) {
      for (const { vm, to } of [...left]) {
        progress(`${nameOf(vm)} migrates to ${to}…`);
        await finish(await call('MigrateVm', { name: nameOf(vm), node: to, method: 'MIGRATION_METHOD_LIVE' }));
        left.shift();
        signal?.throwIfAborted();
      }
      return call('StartVm', { name }).catch(async (error) => {
        // The cluster starts a waiting VM by itself, and may have been faster.
        const { desired, status } = await call('GetVm', { name });
        if (desired !== 'POWER_ON' || status?.waits || status?.phase === 'VM_PHASE_FAILED') throw error;
      });
    },
  };
}

export function makeRoom(vm: Vm): Action {
  const name = nameOf(vm);
  const base = action('Make room', 'MigrateVm', { name }, pvc`why vm ${name}`, { title: `Make room for ${name}` });
  return {
    ...base,
    prepare: async () =>
      planned(base, name, await planRoom({ vms: vms.all, nodes: nodes.all, rules: rules.all, explain, mayMove }, vm)),
  };
}
