// The files of a saved VM: those of an export, or the members of an OVA archive. The cluster reads the descriptor.
import type { ImportVmRequest } from '../api/schema';
import { MIB } from '../text/format';
import { tarMembers } from './tar';

async function textOf(name: string, file?: Blob): Promise<string> {
  if (!file) return '';
  if (file.size > MIB) throw new Error(`${name} is larger than 1 MiB`);
  const bytes = new Uint8Array(await file.arrayBuffer());
  return new TextDecoder(bytes[0] === 0xff ? 'utf-16le' : bytes[0] === 0xfe ? 'utf-16be' : 'utf-8').decode(bytes);
}

export async function openSavedVm(chosen: File[]): Promise<{ request: ImportVmRequest; files: Map<string, Blob> }> {
  const [described, ...more] = chosen.filter((file) => /\.(yaml|ova|ovf)$/i.test(file.name));
  if (!described || more.length) throw new Error('Choose one OVA file, or one NAME.yaml together with its disks');
  const isArchive = /\.ova$/i.test(described.name);
  const files = isArchive ? await tarMembers(described) : new Map(chosen.map((file) => [file.name, file]));
  const find = (ending: RegExp) => [...files.keys()].find((name) => ending.test(name)) ?? '';
  const [descriptorName, manifest] = [isArchive ? find(/\.ovf$/i) : described.name, find(/\.mf$/i)];
  if (!descriptorName) throw new Error('The OVA file has no description of a VM (NAME.ovf)');
  const request = {
    descriptorName,
    descriptorContent: await textOf(descriptorName, files.get(descriptorName)),
    manifest: await textOf(manifest, files.get(manifest)),
    files: [...files].map(([name, file]) => ({ name, sizeBytes: String(file.size) })),
  };
  return { request, files };
}
