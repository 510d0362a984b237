// The files of an exported VM, as `pvc vm export` writes them: NAME.yaml, and VOLUME.raw for each disk.
import { parse, stringify } from 'yaml';
import type { Import, VmSpec } from '../api/schema';
import { MIB } from '../text/format';
import { parseSize } from '../text/units';
import { type Checksum, hex } from './checksum';
import { readOva } from './ova';

export interface SavedVm {
  name: string;
  spec: VmSpec;
  /** By volume. A disk without content is blank. */
  contents: Map<string, { file: Blob; import: Import; crc32?: string }>;
}

const SHORT_NAMES = new Map([
  ['memory', 'memoryMib'],
  ['size', 'createBytes'],
]);
const ENUMS = new Map([
  ['bus', 'DISK_BUS_'],
  ['firmware', 'FIRMWARE_'],
  ['migrationMethod', 'MIGRATION_METHOD_'],
]);

/** Files have short names and units, which the API does not take. */
function forApi(value: unknown, field = ''): unknown {
  if (Array.isArray(value)) return value.map((item) => forApi(item));
  // The names of notes are the user's.
  if (field === 'meta' || value === null) return value;
  if (typeof value === 'object') {
    return Object.fromEntries(
      Object.entries(value).map(([key, inner]) => {
        const name = SHORT_NAMES.get(key) ?? key.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
        return [name, forApi(inner, name)];
      }),
    );
  }
  const text = String(value);
  if (field.endsWith('Mib')) return String(parseSize(text, 'M') / MIB);
  if (field.endsWith('Bytes')) return String(parseSize(text, 'B'));
  const prefix = ENUMS.get(field);
  return prefix && !text.startsWith(prefix) ? prefix + text.toUpperCase().replaceAll('-', '_') : value;
}

export function readSpec(text: string): VmSpec {
  const spec = forApi(parse(text)) as VmSpec | null;
  if (!spec?.vcpus || !Array.isArray(spec.disks ?? [])) throw new Error('The YAML file does not describe a VM');
  return spec;
}

/** Leaves out what belongs to this cluster, or to the time when the disks were made. */
export function writeSpec({ home, nodeLimit, ...spec }: VmSpec): string {
  const disks = spec.disks?.map(({ image, imageSnapshot, pool, createBytes, ...disk }) => disk);
  return stringify({ ...spec, disks }, (key, value) =>
    ENUMS.has(key) && value === `${ENUMS.get(key)}UNSPECIFIED` ? undefined : value,
  );
}

/** A comment for the top of the spec. With it, an import refuses a disk that was not copied completely. */
export const checksumLine = (file: string, sum: Checksum) => `# ${file}: ${sum.bytes} bytes, CRC-32 ${hex(sum)}\n`;

/** Older exports have none. */
function exportedCrc32(yaml: string, file: File): string | undefined {
  const lines = [...yaml.matchAll(/^# (\S+): (\d+) bytes, CRC-32 (\S+)/gm)];
  const [, , size, crc32] = lines.find(([, name]) => name === file.name) ?? [];
  if (size && Number(size) !== file.size)
    throw new Error(`${file.name} has ${file.size} bytes, but was exported with ${size}. Copy it again.`);
  return crc32;
}

export async function readVm(files: File[]): Promise<SavedVm> {
  const [described, ...more] = files.filter((file) => /\.(yaml|ova)$/i.test(file.name));
  if (!described || more.length) throw new Error('Choose one OVA file, or one NAME.yaml together with its disks');
  if (/\.ova$/i.test(described.name)) return readOva(described);
  const yaml = await described.text();
  const spec = readSpec(yaml);
  const contents: SavedVm['contents'] = new Map();
  for (const { volume = '', cdrom } of spec.disks ?? []) {
    if (cdrom) continue;
    const file = files.find((one) => one.name === `${volume}.raw`);
    if (!file) throw new Error(`Choose the file ${volume}.raw too`);
    contents.set(volume, { file, import: { raw: true }, crc32: exportedCrc32(yaml, file) });
  }
  return { name: described.name.slice(0, -'.yaml'.length), spec, contents };
}
