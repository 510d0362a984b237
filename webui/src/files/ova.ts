// Reads an OVA file: a tar archive with the description of a VM (OVF) and its disks. It gives the same VM as `pvc`.
import { volumeName } from '../actions/vm-lists';
import type { Disk, Firmware } from '../api/schema';
import { MIB } from '../text/format';
import type { SavedVm } from './saved-vm';
import { tarMembers } from './tar';

type Policy = { createHTML(text: string): string };
declare global {
  var trustedTypes: { createPolicy(name: string, rules: Policy): Policy } | undefined;
}

/** The browser's parser takes text only from a policy. The parsed document runs nothing, and never enters the page. */
const policy = globalThis.trustedTypes?.createPolicy('ovf', { createHTML: String });
const RESOURCES = { processor: '3', memory: '4', disk: '17' };
const POWERS: Record<string, number> = {
  '': 0,
  byte: 0,
  bytes: 0,
  kb: 10,
  kilobytes: 10,
  mb: 20,
  megabytes: 20,
  gb: 30,
  gigabytes: 30,
};

// Programs choose the prefixes of namespaces freely.
const all = (root: Element | Document, name: string) => [...root.getElementsByTagNameNS('*', name)];
const value = (element: Element | undefined, name: string) =>
  [...(element?.children ?? [])].find((child) => child.localName === name)?.textContent?.trim() ?? '';
const attribute = (element: Element | undefined, name: string) =>
  [...(element?.attributes ?? [])].find((one) => one.localName === name)?.value ?? '';

/** `units`: "byte * 2^20" or "MegaBytes". */
function amount(what: string, digits: string, units = ''): number {
  const unit = units.toLowerCase().replaceAll(' ', '');
  const result = Number(digits) * 2 ** Number(POWERS[unit] ?? /^byte\*2\^(\d+)$/.exec(unit)?.[1]);
  if (!Number.isSafeInteger(result) || result <= 0) throw new Error(`The OVA file does not give ${what}`);
  return result;
}

function firmwareOf(system: Element): Firmware {
  const setting = (key: string) =>
    attribute(
      all(system, 'Config').find((one) => attribute(one, 'key') === key),
      'value',
    );
  if (setting('bootOptions.efiSecureBootEnabled') === 'true') return 'FIRMWARE_SECURE_BOOT';
  const efi = setting('firmware') === 'efi' || attribute(all(system, 'Firmware')[0], 'type').startsWith('EFI');
  return efi ? 'FIRMWARE_UEFI' : 'FIRMWARE_BIOS';
}

const isWindows = (system: Element) =>
  all(system, 'OperatingSystemSection').some((one) =>
    /windows/i.test(attribute(one, 'osType') + value(one, 'Description') + value(one, 'OSType')),
  );

/** "my-server-2-0" for "My Server 2.0". */
const vmName = (system: Element) =>
  (value(system, 'Name') || attribute(system, 'id'))
    .slice(0, 50)
    .toLowerCase()
    .match(/[a-z0-9]+/g)
    ?.join('-') ?? 'imported';

async function textMember(members: Map<string, Blob>, ending: string): Promise<string> {
  const [name, file] = [...members].find(([one]) => one.toLowerCase().endsWith(ending)) ?? [];
  if (!file) return '';
  if (file.size > MIB) throw new Error(`${name} is larger than 1 MiB`);
  const bytes = new Uint8Array(await file.arrayBuffer());
  return new TextDecoder(bytes[0] === 0xff ? 'utf-16le' : bytes[0] === 0xfe ? 'utf-16be' : 'utf-8').decode(bytes);
}

function parse(text: string): Document {
  if (!text) throw new Error('The OVA file has no description of a VM (NAME.ovf)');
  const root = new DOMParser().parseFromString(policy?.createHTML(text) ?? text, 'application/xml');
  if (all(root, 'parsererror').length) throw new Error('The description in the OVA file is no XML');
  return root;
}

export async function readOva(archive: Blob): Promise<SavedVm> {
  const members = await tarMembers(archive);
  const root = parse(await textMember(members, '.ovf'));
  const sums = [...(await textMember(members, '.mf')).matchAll(/^SHA256 *\((.*)\) *= *(\w+)/gm)];
  const [system, ...others] = all(root, 'VirtualSystem');
  if (!system || others.length) throw new Error('The OVA file must describe exactly one VM');
  const items = (kind: string) =>
    [...all(system, 'Item'), ...all(system, 'StorageItem')].filter((item) => value(item, 'ResourceType') === kind);
  const find = (kind: string, key: string, id?: string) => all(root, kind).find((one) => attribute(one, key) === id);
  const name = vmName(system);
  const contents: SavedVm['contents'] = new Map();

  const disks = items(RESOURCES.disk).map((item, index): Disk => {
    // A system from another hypervisor may have no drivers for virtio.
    const disk = { volume: volumeName(name, index + 1), bus: 'DISK_BUS_SATA' } as const;
    const described = find('Disk', 'diskId', value(item, 'HostResource').split('/').at(-1));
    if (!attribute(described, 'fileRef')) {
      const size = amount(
        `the size of disk ${index + 1}`,
        attribute(described, 'capacity'),
        attribute(described, 'capacityAllocationUnits'),
      );
      return { ...disk, createBytes: String(size) };
    }
    const href = attribute(find('File', 'id', attribute(described, 'fileRef')), 'href');
    const member = members.has(href) ? href : href.replaceAll('%20', ' ');
    const file = members.get(member);
    if (!file) throw new Error(`The disk "${href}" is not in the OVA file`);
    const sha256 = sums.find(([, of]) => of === member || of === href)?.[2]?.toLowerCase();
    contents.set(disk.volume, { file, import: { sha256 } });
    return disk;
  });

  const [memory] = items(RESOURCES.memory);
  const memoryBytes = amount(
    'the size of the memory',
    value(memory, 'VirtualQuantity'),
    value(memory, 'AllocationUnits'),
  );
  const spec = {
    vcpus: amount('the number of processors', value(items(RESOURCES.processor)[0], 'VirtualQuantity')),
    memoryMib: String(Math.ceil(memoryBytes / MIB)),
    firmware: firmwareOf(system),
    os: isWindows(system) ? 'windows' : 'linux',
    disks,
  };
  return { name, spec, contents };
}
