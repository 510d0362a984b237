// Actions for OSDs, the disks of Ceph.
import { call } from '../api/call';
import type { Osd } from '../api/schema';
import { bytes } from '../text/format';
import { pvc } from '../text/shell';
import { action } from './action';
import { nodeChoices } from './choices';
import { ARGUMENT, advanced, type Choice, check, required, size, text } from './field';

/** By node: the boot in which its disks were first shown. After another one, their paths may name other disks. */
type Boots = Map<string | undefined, string | undefined>;

async function usableDisks(node: string | undefined, boots: Boots): Promise<Choice[]> {
  if (!node) return [];
  const { devices = [], bootId } = await call('GetNodeDevices', { node });
  boots.set(node, boots.get(node) ?? bootId);
  return devices
    .filter((disk) => !disk.isOsd && (!disk.obstacle || disk.overwritable))
    .map((disk) => ({
      value: disk.path ?? '',
      label: [bytes(disk.sizeBytes), disk.model, disk.serial, disk.obstacle].filter(Boolean).join(', '),
    }));
}

const overwrite = check('overwrite', 'Destroy the data that is on the disk', '--overwrite');

/** `bootId` is that of the list from which `device` was chosen. */
export function addOsd(node?: string, device?: string, bootId?: string) {
  const boots: Boots = new Map([[node, bootId]]);
  return action('Add OSD', 'CreateOsd', { node, device }, pvc`storage osd add`, {
    confirm: 'Ceph takes the whole disk.',
    fields: [
      text('node', 'Node', ARGUMENT, { ...required, choices: nodeChoices }),
      text('device', 'Device', ARGUMENT, {
        ...required,
        dependsOn: 'node',
        suggestions: (values) => usableDisks(values.node, boots),
      }),
      check('encrypt', 'Encrypt the disk', '--encrypt'),
      overwrite,
      text('deviceClass', 'Device class', '--class', advanced),
      text('dbDevice', 'Database device', '--db', advanced),
      size('dbBytes', 'Database size', '--db-size', advanced),
    ],
    run: (request, { signal }) => call('CreateOsd', { ...request, bootId: boots.get(request.node) }, signal),
  });
}

function replaceOsd(id: number, node?: string) {
  const boots: Boots = new Map();
  const suggestions = () => usableDisks(node, boots);
  return action('Replace', 'ReplaceOsd', { id }, pvc`storage osd replace ${id}`, {
    title: `Replace osd.${id} on ${node}`,
    confirm: `osd.${id} is removed and its disk is cleared when its data has moved. That can take hours.`,
    fields: [text('device', 'New device', ARGUMENT, { ...required, suggestions }), overwrite],
    typed: `osd.${id}`,
    run: (request, { signal }) => call('ReplaceOsd', { ...request, bootId: boots.get(node) }, signal),
  });
}

export const osdActions = ({ id = 0, takesData, node }: Osd) => ({
  mark: action(
    takesData ? 'Mark out' : 'Mark in',
    'UpdateOsd',
    { id, takesData: !takesData },
    pvc`storage osd ${takesData ? 'out' : 'in'} ${id}`,
    { confirm: `Ceph moves data ${takesData ? 'away from' : 'to'} osd.${id}.` },
  ),
  lightOn: action('Turn locate LED on', 'LocateOsd', { id, on: true }, pvc`storage osd locate ${id}`),
  lightOff: action('Turn locate LED off', 'LocateOsd', { id }, pvc`storage osd locate ${id} --off`),
  replace: replaceOsd(id, node),
  remove: action('Remove', 'DeleteOsd', { id }, pvc`storage osd remove ${id}`, {
    confirm: 'Mark it out first. The removal is refused while any data has no other replica.',
    typed: `osd.${id}`,
  }),
});
