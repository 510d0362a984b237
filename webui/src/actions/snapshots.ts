// Actions for the snapshots of VMs and volumes.
import type { VmSnapshot } from '../api/schema';
import { dateTime } from '../text/format';
import { pvc } from '../text/shell';
import { action } from './action';
import { check, named, text } from './field';

export type Owner = { vm: string } | { volume: string };

const description = text('description', 'Description', '--description');

export const takeSnapshot = (owner: Owner) =>
  'vm' in owner
    ? action('Take snapshot', 'CreateVmSnapshot', owner, pvc`vm snapshot add ${owner.vm}`, {
        fields: [
          named('snapshot'),
          description,
          check('memory', 'Save the memory too. The VM pauses meanwhile', '--memory'),
        ],
      })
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
            confirm: `All changes of the disks and settings of ${name} ${since} are lost.`,
            fields: [check('start', 'Power the VM off before, and start it afterwards', '--start')],
            typed: name,
          })
        : action('Roll back', 'RollBackVolume', request, command('rollback'), {
            confirm: `All that was written to ${name} ${since} is lost.`,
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
