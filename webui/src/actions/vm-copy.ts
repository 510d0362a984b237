// Actions that copy whole VMs with their disks: clone, export and import.
import { call, finish } from '../api/call';
import { hasStatus } from '../api/error';
import type { Vm, VmSpec } from '../api/schema';
import { chooseFolder, fill, savingNote } from '../files/sink';
import { download, upload } from '../files/volume';
import { isOff } from '../model/states';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Context } from './action';
import { poolChoices } from './choices';
import { check, file, NO_FLAG, named, text } from './field';
import { track } from './perform';
import { openVm } from './vm-create';
import { chosenNics, nicFields } from './vm-lists';

const ownDisks = (spec: VmSpec) => (spec.disks ?? []).filter((disk) => !disk.cdrom);
/** Two VMs can't have the same addresses. */
const freshNics = (spec: VmSpec) => spec.nics?.map((nic) => ({ ...nic, mac: '', addresses: [] }));
/** "web2-root" for "web1-root". */
const renamed = (volume: string, vm: string, name: string) =>
  `${volume}-`.startsWith(`${vm}-`) ? name + volume.slice(vm.length) : `${name}-${volume}`;
/** With these names, the cluster adapts the VM's own XML. */
const copyOf = (spec: VmSpec, vm: string, name: string) => ({
  volumes: Object.fromEntries(ownDisks(spec).map(({ volume = '' }) => [volume, renamed(volume, vm, name)])),
});

/** The disks of a running VM are copied from a temporary snapshot. */
async function copying<T>(vm: string, copy: (spec: VmSpec, snapshot?: string) => Promise<T>): Promise<T> {
  const source = await call('GetVm', { name: vm });
  const { spec = {} } = source;
  if (isOff(source) || !ownDisks(spec).length) return copy(spec);
  const snapshot = `copy-${Date.now()}`;
  await finish(await call('CreateVmSnapshot', { vm, snapshot }));
  try {
    return await copy(spec, snapshot);
  } finally {
    track(await call('DeleteVmSnapshot', { vm, snapshot }));
  }
}

export const cloneVm = (vm: Vm) =>
  action('Clone', 'CloneVm', { name: nameOf(vm) }, pvc`vm clone ${nameOf(vm)}`, {
    subject: `vm/${nameOf(vm)}`,
    confirm: 'The clone gets copies of all disks, and new MAC addresses.',
    fields: [named('newName', 'Name'), check('start', 'Start the clone', '--start')],
    next: ({ newName = '' }) => openVm({ name: newName }),
  });

async function save(vm: string, context: Context) {
  const folder = await chooseFolder(vm);
  const { checksumLine, writeSpec } = await import('../files/saved-vm');
  let complete = false;
  try {
    await copying(vm, async (spec, snapshot) => {
      let checksums = '';
      for (const { volume } of ownDisks(spec)) {
        const raw = `${volume}.raw`;
        checksums += checksumLine(raw, await download({ name: volume, snapshot }, await folder.create(raw), context));
      }
      // The spec comes last, so that an incomplete export can't be imported.
      const sink = await folder.create(`${vm}.yaml`);
      const content = new TextEncoder().encode(checksums + writeSpec(spec));
      await fill(sink, () => sink.write(0, content).then(() => content.length));
      complete = true;
    });
  } finally {
    if (!complete) await folder.discard();
  }
  return {};
}

export const exportVm = (vm: Vm) =>
  action('Export', 'DownloadVolume', {}, pvc`vm export ${nameOf(vm)} ${nameOf(vm)}`, {
    subject: `vm/${nameOf(vm)}`,
    title: `Export ${nameOf(vm)}`,
    confirm: `This saves the settings and one file for each disk, without UEFI variables and TPM state. The VM may run. ${savingNote()}`,
    run: (_, context) => save(nameOf(vm), context),
  });

async function load(wanted: string | undefined, context: Context): Promise<Vm> {
  const { readVm } = await import('../files/saved-vm');
  const { name: old, spec, contents } = await readVm(context.files ?? []);
  const name = wanted || old;
  const copy = wanted ? copyOf(spec, old, name) : undefined;
  const pool = context.values._pool;
  const nics = chosenNics(context.values);
  spec.nics = nics.length ? nics : wanted ? freshNics(spec) : spec.nics;
  // A taken name or a missing network is found before the upload.
  await call('CreateVm', {
    name,
    spec: { ...spec, disks: spec.disks?.filter((disk) => disk.cdrom), rawXml: undefined },
    validateOnly: true,
  });
  const sent: string[] = [];
  try {
    for (const disk of ownDisks(spec)) {
      const content = contents.get(disk.volume ?? '');
      const volume = wanted ? renamed(disk.volume ?? '', old, name) : (disk.volume ?? '');
      Object.assign(disk, { volume, pool });
      await requireFree(volume);
      if (!content) continue;
      await upload(
        { name: volume, spec: { pool, import: content.import, adminOnly: spec.adminOnly } },
        content.file,
        context,
        content.crc32,
      );
      sent.push(volume);
    }
    context.signal?.throwIfAborted();
    return await call('CreateVm', { name, spec, copy });
  } catch (error) {
    // A volume that can't be deleted stays in the list.
    await Promise.allSettled(sent.map((volume) => call('DeleteVolume', { name: volume })));
    throw error;
  }
}

async function requireFree(name: string) {
  const found = await call('GetVolume', { name }).catch((error) => {
    if (!hasStatus(error, 404)) throw error;
  });
  if (found) throw new Error(`The volume ${name} exists. Give the VM another name.`);
}

export const importVm = action(
  'Import VM',
  'CreateVm',
  {},
  ({ _files = '' }) => pvc`vm import ${/\.ova$/i.test(_files) ? _files : 'FOLDER'}`,
  {
    confirm: 'Closing this dialog cancels the import.',
    fields: [
      file('_files', 'Files', NO_FLAG, { input: 'files', hint: 'An OVA file, or all files of an export.' }),
      text('name', 'Another name', '--name', { hint: 'It also gets new MAC addresses then.' }),
      text('_pool', 'Storage pool', '--pool', { choices: poolChoices }),
      ...nicFields('Instead of the saved NICs. A VM from an OVA has only these.'),
    ],
    run: ({ name }, context) => load(name, context),
    next: (_, vm) => `/vms/${nameOf(vm)}`,
  },
);
