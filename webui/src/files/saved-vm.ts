// The files of an exported VM, as `pvc vm export` writes them: NAME.yaml, and VOLUME.raw for each disk.
import { parse, stringify } from 'yaml';
import type { Import, VmSpec } from '../api/schema';
import { MIB } from '../text/format';
import { parseSize } from '../text/units';
import { readOva } from './ova';

export interface SavedVm {
  name: string;
  spec: VmSpec;
  /** By volume. A disk without content is blank. */
  contents: Map<string, { file: Blob; import: Import }>;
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

export async function readVm(files: File[]): Promise<SavedVm> {
  const [described, ...more] = files.filter((file) => /\.(yaml|ova)$/i.test(file.name));
  if (!described || more.length) throw new Error('Choose one OVA file, or one NAME.yaml together with its disks');
  if (/\.ova$/i.test(described.name)) return readOva(described);
  const spec = readSpec(await described.text());
  const contents: SavedVm['contents'] = new Map();
  for (const { volume = '', cdrom } of spec.disks ?? []) {
    if (cdrom) continue;
    const file = files.find((one) => one.name === `${volume}.raw`);
    if (!file) throw new Error(`Choose the file ${volume}.raw too`);
    contents.set(volume, { file, import: { raw: true } });
  }
  return { name: described.name.slice(0, -'.yaml'.length), spec, contents };
}
