// Actions that copy whole VMs with their disks: clone, export and import.
import { call, finish, patiently, stream } from '../api/call';
import type { ImportVmRequest, Task, TaskFile, Vm } from '../api/schema';
import { toBase64 } from '../api/streams';
import { hex } from '../files/checksum';
import { joined, openSavedVm } from '../files/saved-vm';
import { chooseFolder, type Folder, fill, type Sink, savingNote } from '../files/sink';
import { download, send } from '../files/volume';
import { vmPlanLines } from '../model/import-plan';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Context, type Input } from './action';
import { poolChoices } from './choices';
import { advanced, check, file, NO_FLAG, named, pairs, text } from './field';
import { openVm } from './vm-create';
import { buses } from './vm-devices';
import { chosenNics, nicFields } from './vm-lists';

export const cloneVm = (vm: Vm) =>
  action('Clone', 'CloneVm', { name: nameOf(vm) }, pvc`vm clone ${nameOf(vm)}`, {
    subject: `vm/${nameOf(vm)}`,
    confirm: 'The clone gets copies of all disks, and new MAC addresses.',
    fields: [named('newName', 'Name'), check('start', 'Start the clone', '--start')],
    next: ({ newName = '' }) => openVm({ name: newName }),
  });

/** Does this page's part of a task. If that fails, the task is cancelled, and removes what it has made. */
async function transfer(task: Task, work: () => Promise<void>): Promise<Task> {
  try {
    await work();
  } catch (error) {
    // If it has ended, or the cluster is unreachable, the first error is the one to show.
    await call('CancelTask', { name: nameOf(task) })
      .then((cancelled) => finish(cancelled))
      .catch(() => undefined);
    throw error;
  }
  await finish(task);
  return call('GetTask', { name: nameOf(task) });
}

/** Creates the file with its first data. Firmware that has never run has none. */
function unlessEmpty(folder: Folder, name: string): Sink {
  let sink: Sink | undefined;
  return {
    async write(offset, data) {
      sink ??= await folder.create(name);
      await sink.write(offset, data);
    },
    close: async (size) => sink?.close(size),
    abort: async () => sink?.abort(),
  };
}

async function save(vm: string, context: Context): Promise<Task> {
  const folder = await chooseFolder(vm);
  let complete = false;
  try {
    const started = await call('ExportVm', { name: vm }, context.signal);
    const task = nameOf(started);
    return await transfer(started, async () => {
      await finish(started, 'download');
      const files: TaskFile[] = [];
      for (const { name = '', volume } of started.files ?? []) {
        const sink = volume ? await folder.create(name) : unlessEmpty(folder, name);
        const sum = await download(
          name,
          stream('DownloadExportFile', { task, file: name }, context.signal),
          sink,
          context,
        );
        files.push({ name, sizeBytes: String(sum.bytes), crc32: hex(sum) });
      }
      const descriptor = await call('FinishExport', { task, files });
      const sink = await folder.create(descriptor.name ?? '');
      const content = new TextEncoder().encode(descriptor.content);
      await fill(sink, () => sink.write(0, content).then(() => content.length));
      complete = true;
    });
  } finally {
    if (!complete) await folder.discard();
  }
}

export const exportVm = (vm: Vm) =>
  action('Export', 'ExportVm', { name: nameOf(vm) }, pvc`vm export ${nameOf(vm)} ${nameOf(vm)}`, {
    subject: `vm/${nameOf(vm)}`,
    title: `Export ${nameOf(vm)}`,
    confirm: `This saves the settings, UEFI variables, TPM state, and one file for each disk. The VM may run. ${savingNote()}`,
    background: () => `Export of ${nameOf(vm)}`,
    async run(_, context) {
      const task = await save(nameOf(vm), context);
      if (task.message) throw new Error(`the saved files are not the whole VM: ${task.message}`);
      return task;
    },
  });

async function planImport(options: ImportVmRequest, { values, files: chosen = [], signal }: Input) {
  const { request: saved, files } = await openSavedVm(chosen);
  const request = { ...options, ...saved, nics: chosenNics(values) };
  return { request, files, plan: await call('PlanVmImport', { request }, signal) };
}

async function load(options: ImportVmRequest, context: Context): Promise<Task> {
  const { request, files, plan } = await planImport(options, context);
  const contents = new Map(plan.files?.map(({ name, parts = [] }) => [name, joined(parts, files)]));
  const task = await call('ImportVm', request, context.signal);
  return transfer(task, async () => {
    // Only an export states its checksums. Another VM may have run since, and its disks would be of different times.
    if (task.files?.some(({ arrived, crc32 }) => arrived && !crc32))
      throw new Error('An interrupted import had some of these files already. It is cancelled now; import them again');
    for (const { name = '', volume, volumeUid, crc32, arrived } of task.files ?? []) {
      const content = contents.get(name);
      if (arrived || !content) continue;
      if (volume) await send(volume, volumeUid, content, context, crc32);
      else {
        const data = toBase64(new Uint8Array(await content.arrayBuffer()));
        await patiently(() => call('UploadFirmwareFile', { task: nameOf(task), file: name, data }), context.signal);
      }
    }
    context.progress('Checking…');
  });
}

export const importVm = action(
  'Import VM',
  'ImportVm',
  {},
  ({ _files = '' }) => pvc`vm import ${/\.ova$/i.test(_files) ? _files : 'FOLDER'}`,
  {
    confirm: 'The upload continues in the background. Keep this tab open.',
    background: ({ name, _files }) => `Import of ${name?.trim() || _files}`,
    fields: [
      file('_files', 'Files', NO_FLAG, {
        input: 'files',
        hint: 'An OVA file; all files of an export; or an .ovf, .vmx, .conf or .xml with its disks.',
      }),
      text('name', 'New name', '--name', { hint: 'With a new name, an exported VM also gets new MAC addresses.' }),
      text('pool', 'Storage pool', '--pool', { choices: poolChoices }),
      buses('bus', 'Bus of the disks', '--bus', { hint: "Default: the source's, or else SATA." }),
      ...nicFields('Instead of the saved NICs, in their order.'),
      pairs('networks', 'Mapped networks', '--network', { ...advanced, hint: 'One OLD=NEW per line.' }),
      pairs('pools', 'Mapped pools', '--pool', { ...advanced, hint: 'One OLD=NEW per line.' }),
      text('vm', 'VM in the OVF', '--vm', { ...advanced, refusals: /^choice-exists$/ }),
      text('size', 'Deployment size', '--size', advanced),
      check('dropDevices', 'Drop the devices that PVC does not offer', '--drop-devices', {
        ...advanced,
        refusals: /^devices-offered$/,
      }),
    ],
    plan: async (options, input) => vmPlanLines((await planImport(options, input)).plan),
    run: load,
    next: (_, task) => `/vms/${task.subject?.replace('vm/', '')}`,
  },
);
