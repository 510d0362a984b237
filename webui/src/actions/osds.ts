// Actions for OSDs, the disks of Ceph.
import { call, patiently } from '../api/call';
import { ApiError } from '../api/error';
import type { CreateOsdRequest, Osd } from '../api/schema';
import { pause } from '../api/streams';
import { bytes } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Context } from './action';
import { nodeChoices } from './choices';
import { ARGUMENT, advanced, type Choice, check, required, size, text } from './field';

async function usableDisks(node?: string): Promise<Choice[]> {
  const { devices = [] } = node ? await call('GetNodeDevices', { node }) : {};
  return devices
    .filter((disk) => !disk.isOsd && (!disk.obstacle || disk.overwritable))
    .map((disk) => ({
      value: disk.path ?? '',
      label: [bytes(disk.sizeBytes), disk.model, disk.serial, disk.obstacle].filter(Boolean).join(', '),
    }));
}

const overwrite = check('overwrite', 'Destroy the data that is on the disk', '--overwrite');

export const addOsd = (node?: string, device?: string) =>
  action('Add OSD', 'CreateOsd', { node, device }, pvc`storage osd add`, {
    confirm: 'Ceph takes the whole disk.',
    fields: [
      text('node', 'Node', ARGUMENT, { ...required, choices: nodeChoices }),
      text('device', 'Device', ARGUMENT, {
        ...required,
        dependsOn: 'node',
        suggestions: (values) => usableDisks(values.node),
      }),
      check('encrypt', 'Encrypt the disk', '--encrypt'),
      overwrite,
      text('deviceClass', 'Device class', '--class', advanced),
      text('dbDevice', 'Database device', '--db', advanced),
      size('dbBytes', 'Database size', '--db-size', advanced),
    ],
  });

/** Whenever it is interrupted, all data has as many copies as before. */
async function replace(request: CreateOsdRequest, { progress, signal }: Context): Promise<Osd> {
  const id = request.like;
  const added = await call('CreateOsd', request);
  if ((added.id ?? 0) === id) throw new Error(`osd.${id} can't be replaced by its own disk`);
  await patiently(() => call('UpdateOsd', { id, takesData: false }), signal);
  progress(`osd.${added.id ?? 0} is added. The data leaves osd.${id}…`);
  for (;;) {
    try {
      await patiently(() => call('DeleteOsd', { id }), signal);
      return added;
    } catch (error) {
      if (!(error instanceof ApiError && error.reason === 'osd-expendable')) throw error;
    }
    await pause(3000);
  }
}

export const osdActions = ({ id = 0, takesData, node, deviceClass }: Osd) => ({
  mark: action(
    takesData ? 'Mark out' : 'Mark in',
    'UpdateOsd',
    { id, takesData: !takesData },
    pvc`storage osd ${takesData ? 'out' : 'in'} ${id}`,
    { confirm: `Ceph moves data ${takesData ? 'away from' : 'to'} osd.${id}.` },
  ),
  lightOn: action('Switch light on', 'LocateOsd', { id, on: true }, pvc`storage osd locate ${id}`),
  lightOff: action('Switch light off', 'LocateOsd', { id }, pvc`storage osd locate ${id} --off`),
  replace: action('Replace', 'CreateOsd', { node, deviceClass, like: id }, pvc`storage osd replace ${id}`, {
    title: `Replace osd.${id} on ${node}`,
    confirm: `osd.${id} is removed and its disk is cleared when its data has moved. That can take hours. If you close this dialog before, repeat this later with the same device.`,
    fields: [text('device', 'New device', ARGUMENT, { ...required, suggestions: () => usableDisks(node) }), overwrite],
    typed: `osd.${id}`,
    run: replace,
  }),
  remove: action('Remove', 'DeleteOsd', { id }, pvc`storage osd remove ${id}`, {
    confirm: 'Mark it out first. The removal is refused while any data has no other copy.',
    typed: `osd.${id}`,
  }),
});
