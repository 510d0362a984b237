// Actions for the snapshots of VMs and volumes.
import { pvc } from '../text/shell';
import { action } from './action';
import { check, named } from './field';

export type Owner = { vm: string } | { volume: string };

export const takeSnapshot = (owner: Owner) =>
  'vm' in owner
    ? action('Take snapshot', 'CreateVmSnapshot', owner, pvc`vm snapshot add ${owner.vm}`, {
        fields: [named('snapshot'), check('memory', 'Save the memory too. The VM pauses meanwhile', '--memory')],
      })
    : action('Take snapshot', 'CreateVolumeSnapshot', owner, pvc`storage volume snapshot add ${owner.volume}`, {
        fields: [named('snapshot')],
      });

export function snapshotActions(owner: Owner, snapshot: string) {
  const [kind, name] = 'vm' in owner ? (['Vm', owner.vm] as const) : (['Volume', owner.volume] as const);
  const request = { ...owner, snapshot };
  const command = (verb: string) =>
    pvc`${kind === 'Vm' ? 'vm' : ['storage', 'volume']} snapshot ${verb} ${name} ${snapshot}`;
  return {
    rollBack: action('Roll back', `RollBack${kind}`, request, command('roll-back'), {
      confirm: `All that was written to ${name} since snapshot ${snapshot} is lost.`,
      typed: name,
    }),
    rename: action('Rename', `Rename${kind}Snapshot`, request, command('rename'), {
      fields: [named('newName', 'New name')],
    }),
    remove: action('Delete', `Delete${kind}Snapshot`, request, command('remove'), {
      confirm: `Snapshot ${snapshot} of ${name} is deleted.`,
      typed: snapshot,
    }),
  };
}
