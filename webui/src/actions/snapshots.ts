// Actions for the snapshots of VMs and volumes.
import type { VmSnapshot } from '../api/schema';
import { dateTime } from '../text/format';
import { pvc } from '../text/shell';
import { type Action, action } from './action';
import { check, named, text } from './field';
import { commandForEach, forSelection } from './selection';

export type Owner = { vm: string } | { volume: string };

const description = text('description', 'Description', '--description');

export function snapshotVms(names: string[]): Action {
  const note =
    names.length > 1 ? 'Each VM gets a snapshot with this name. They are not taken at the same instant.' : '';
  return action('Take snapshot', 'CreateVmSnapshot', {}, commandForEach(names, pvc`vm snapshot add`), {
    ...forSelection(names, 'Take a snapshot of', note),
    naming: (vm) => ({ vm }),
    fields: [
      named('snapshot'),
      description,
      check('memory', 'Include the memory. The VM pauses meanwhile', '--memory'),
    ],
  });
}

export const takeSnapshot = (owner: Owner): Action =>
  'vm' in owner
    ? snapshotVms([owner.vm])
    : action('Take snapshot', 'CreateVolumeSnapshot', owner, pvc`storage volume snapshot add ${owner.volume}`, {
        fields: [named('snapshot'), description],
      });

export function snapshotActions(owner: Owner, { name: snapshot = '', createTime, description }: VmSnapshot) {
  const about = [dateTime(createTime), description].filter(Boolean).join(', ');
  const since = `since snapshot ${snapshot}${about && ` (${about})`}`;
  const [kind, name] = 'vm' in owner ? (['Vm', owner.vm] as const) : (['Volume', owner.volume] as const);
  const request = { ...owner, snapshot };
  const command = (verb: string) =>
    pvc`${kind === 'Vm' ? 'vm' : ['storage', 'volume']} snapshot ${verb} ${name} ${snapshot}`;
  return {
    rollBack:
      'vm' in owner
        ? action('Roll back', 'RollBackVm', request, command('rollback'), {
            confirm: `All changes to the disks and settings of ${name} ${since} are lost.`,
            fields: [check('start', 'Power the VM off first, and start it afterwards', '--start')],
            typed: name,
          })
        : action('Roll back', 'RollBackVolume', request, command('rollback'), {
            confirm: `Everything that was written to ${name} ${since} is lost.`,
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
