// Actions that create VMs and profiles.
import { call, finish } from '../api/call';
import type { Disk, Profile, Vm, VmSpec } from '../api/schema';
import { pause } from '../api/streams';
import { isOff } from '../model/states';
import { profiles } from '../state/store';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { parseSize } from '../text/units';
import { action, type Path, type Values } from './action';
import { imageChoices, networkChoices, nodeChoices, poolChoices, profileChoices } from './choices';
import {
  advanced,
  area,
  check,
  enumeration,
  type Field,
  integer,
  json,
  lines,
  list,
  memory,
  NO_FLAG,
  named,
  oneOf,
  pairs,
  required,
  size,
  text,
} from './field';
import { track } from './perform';

export const firmware = enumeration('FIRMWARE', 'bios uefi secure-boot');
// biome-ignore lint/suspicious/noTemplateCurlyInString: profiles write the VM's name like this.
const NAME_VARIABLE = '${name}';

/** Moves fields of a VM's spec to the place of the spec in a request. */
export function specAt<const P extends string>(prefix: P, fields: Field<Path<VmSpec>>[]) {
  return fields.map((field) => ({ ...field, path: `${prefix}.${field.path}` as const }));
}

const diskFields = (image?: string, cd?: string) => [
  text('_image', 'Image', '--image', { choices: imageChoices(false), initial: image }),
  size('_size', 'Disk size', NO_FLAG, { hint: 'Such as 20G. Without an image, the disk is blank.' }),
  text('_pool', 'Storage pool', NO_FLAG, { ...advanced, choices: poolChoices }),
  text('_cd', 'CD', '--cdrom', { advanced: !cd, choices: imageChoices(true), initial: cd }),
];

const SPEC_FIELDS: Field<Path<VmSpec>>[] = [
  integer('vcpus', 'vCPUs', '--vcpus', { hint: 'Default: from the profile, or 2.' }),
  memory('memoryMib', 'Memory', '--memory', { hint: 'Default: from the profile, or 2G.' }),
  text('nics.0.network', 'Network', (network) => ['--nic', `network=${network}`], { choices: networkChoices }),
  list('tags', 'Tags', '--tag'),
  lines('cloudInit.sshKeys', 'Public SSH keys', '--ssh-key'),
  ...[
    text('os', 'Operating system', '--os', oneOf('linux windows')),
    firmware('firmware', 'Firmware', '--firmware'),
    text('home', 'Home node', '--home', { choices: nodeChoices }),
    integer('priority', 'Priority', '--priority'),
    integer('maxVcpus', 'Maximum vCPUs', '--max-vcpus'),
    memory('maxMemoryMib', 'Maximum memory', '--max-memory'),
    text('boot.kernel', 'Kernel', '--kernel'),
    text('boot.initrd', 'Initrd', '--initrd'),
    text('boot.cmdline', 'Kernel command line', '--cmdline'),
    text('cloudInit.user', 'User in the guest', '--user'),
    area('cloudInit.userData', 'cloud-init user data', () => ['--user-data', 'user-data.yaml']),
    area('cloudInit.networkConfig', 'cloud-init network configuration', () => ['--network-config', 'network.yaml']),
  ].map((field) => ({ ...field, ...advanced })),
];

function withDisks(spec: VmSpec | undefined, vm: string, { _image, _size, _pool, _cd }: Values): VmSpec {
  const disks: Disk[] = [];
  if (_image || _size)
    disks.push({
      volume: `${vm}-root`,
      image: _image,
      pool: _pool,
      createBytes: _size ? String(parseSize(_size)) : undefined,
    });
  if (_cd) disks.push({ volume: _cd, cdrom: true, readOnly: true });
  // cloud-init in an image reads the VM's name from the seed disk.
  return { cloudInit: _image ? {} : undefined, ...spec, disks };
}

function diskOptions(vm: string, { _image, _size, _pool }: Values): string[] {
  if (_image) return [...(_size ? ['--size', _size] : []), ...(_pool ? ['--pool', _pool] : [])];
  return _size ? ['--disk', `${vm}-root:${_size}${_pool ? `,pool=${_pool}` : ''}`] : [];
}

const openVm = (values: Values) => `/vms/${values.name?.trim()}`;

export function createVm(from: { image?: string; cd?: string; profile?: string } = {}) {
  // If only the start has failed, a second try must not create the VM again.
  let created: { request: string; vm: Vm } | undefined;
  return action(
    'Create VM',
    'CreateVm',
    {},
    (values) => pvc`vm create ${values.name || 'NAME'} ${diskOptions(values.name || 'NAME', values)}`,
    {
      fields: [
        text('name', 'Name', NO_FLAG, required),
        text('profiles.0', 'Profile', '--profile', { choices: profileChoices, initial: from.profile }),
        ...diskFields(from.image, from.cd),
        ...specAt('spec', SPEC_FIELDS),
        pairs('variables', 'Variables of the profile', '--var', advanced),
        check('_start', 'Start the VM', '--start', { initial: 'true' }),
      ],
      async run(request, { values }) {
        const spec = withDisks(request.spec, request.name ?? '', values);
        const inherited = profiles.get(request.profiles?.[0])?.spec?.vm;
        if (!inherited?.vcpus) spec.vcpus ??= 2;
        if (!Number(inherited?.memoryMib)) spec.memoryMib ??= '2048';
        const whole = { ...request, spec };
        if (created?.request !== JSON.stringify(whole)) {
          created = { request: JSON.stringify(whole), vm: await call('CreateVm', whole) };
        }
        if (values._start) {
          track(
            await call('StartVm', { name: request.name }).catch((error: Error) => {
              error.message = `The VM was created, but not started: ${error.message}`;
              throw error;
            }),
          );
        }
        return created.vm;
      },
      next: openVm,
    },
  );
}

export const defineVm = {
  xml: action('Define from libvirt XML', 'CreateVm', {}, pvc`vm define`, {
    fields: [
      named('name'),
      integer('spec.vcpus', 'vCPUs', '--vcpus', required),
      memory('spec.memoryMib', 'Memory', '--memory', required),
      area('spec.rawXml', 'Domain XML', () => ['--xml', 'domain.xml'], required),
    ],
    next: openVm,
  }),
  json: action('Define from JSON', 'CreateVm', {}, pvc`vm define`, {
    fields: [named('name'), json('spec', 'Spec', () => ['--file', 'spec.json'])],
    next: openVm,
  }),
};

/** Copies the disks. Those of a running VM are copied from a temporary snapshot. */
async function clone(source: Vm, name: string): Promise<Vm> {
  const vm = nameOf(source);
  const spec = structuredClone(source.spec ?? {});
  const disks = (spec.disks ?? []).filter((disk) => !disk.cdrom);
  const snapshot = isOff(source) || !disks.length ? undefined : `copy-${Date.now()}`;
  if (snapshot) await finish(await call('CreateVmSnapshot', { vm, snapshot }));
  try {
    for (const disk of disks) {
      const image = disk.volume ?? '';
      const volume = `${image}-`.startsWith(`${vm}-`) ? name + image.slice(vm.length) : `${name}-${image}`;
      const pool = (await call('GetVolume', { name: image })).spec?.pool;
      Object.assign(disk, { volume, image, pool, imageSnapshot: snapshot, createBytes: '0' });
    }
    spec.nics = spec.nics?.map((nic) => ({ ...nic, mac: '', addresses: [] }));
    const copy = await call('CreateVm', { name, spec });
    for (const disk of snapshot ? disks : []) {
      while ((await call('GetVolume', { name: disk.volume })).status?.phase === 'VOLUME_PHASE_CREATING')
        await pause(500);
    }
    return copy;
  } finally {
    if (snapshot) track(await call('DeleteVmSnapshot', { vm, snapshot }));
  }
}

export const cloneVm = (vm: Vm) =>
  action('Clone', 'CreateVm', {}, pvc`vm clone ${nameOf(vm)}`, {
    confirm: 'The clone gets copies of all disks, and new MAC addresses. Keep this tab open until it is done.',
    fields: [named('name')],
    run: ({ name = '' }) => clone(vm, name),
    next: openVm,
  });

export const createProfile = action(
  'Create profile',
  'CreateProfile',
  {},
  (values) => pvc`profile add ${values.name || 'NAME'} ${diskOptions(NAME_VARIABLE, values)}`,
  {
    fields: [
      text('name', 'Name', NO_FLAG, required),
      text('spec.description', 'Description', '--description'),
      ...diskFields(),
      ...specAt('spec.vm', SPEC_FIELDS),
      pairs('spec.variables', 'Variables with defaults', '--var', advanced),
      list('spec.required', 'Required variables', '--var', advanced),
    ],
    run: ({ name, spec }, { values }) =>
      call('CreateProfile', { name, spec: { ...spec, vm: withDisks(spec?.vm, NAME_VARIABLE, values) } }),
  },
);

export function profileActions(profile: Profile) {
  const name = nameOf(profile);
  const request = { name, spec: profile.spec, expectedRevision: profile.meta?.revision };
  const modify = pvc`profile modify ${name}`;
  return {
    use: createVm({ profile: name }),
    edit: action('Edit', 'UpdateProfile', request, modify, {
      title: `Edit profile ${name}`,
      fields: [
        text('spec.description', 'Description', '--description', { cleared: '' }),
        ...specAt(
          'spec.vm',
          SPEC_FIELDS.filter((field) => ['vcpus', 'memoryMib'].includes(field.path)),
        ),
        pairs('spec.variables', 'Variables with defaults', '--var'),
      ],
    }),
    json: action('Edit as JSON', 'UpdateProfile', request, `${modify} --file profile.json`, {
      fields: [json('spec', 'Spec', NO_FLAG)],
    }),
    remove: action('Remove', 'DeleteProfile', { name }, pvc`profile remove ${name}`, {
      confirm: `Profile ${name} is removed. VMs that were created with it stay as they are.`,
    }),
  };
}
