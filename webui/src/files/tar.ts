// Finds the files in a tar archive without reading their content.

const BLOCK = 512;
const MEMBERS_MAX = 256;
const textOf = (bytes: Uint8Array) => new TextDecoder().decode(bytes).split('\0')[0] ?? '';

/** Octal digits, or from 8 GiB on a binary number after the byte 0x80. */
const sizeOf = (field: Uint8Array) =>
  field[0] === 0x80
    ? field.subarray(1).reduce((size, byte) => size * 256 + byte, 0)
    : Number(`0o${textOf(field).trim()}`);

/** By name, without folders. */
export async function tarMembers(archive: Blob): Promise<Map<string, Blob>> {
  const members = new Map<string, Blob>();
  // An entry of GNU tar or pax can give the name and the size of the next one.
  let next: { path?: string; size?: string } = {};
  for (let at = 0, entries = 0; at < archive.size; entries++) {
    if (entries > 2 * MEMBERS_MAX) throw new Error(`The archive has more than ${MEMBERS_MAX} files`);
    const header = new Uint8Array(await archive.slice(at, at + BLOCK).arrayBuffer());
    if (!header.some(Boolean)) break;
    const size = Number(next.size ?? sizeOf(header.subarray(124, 136)));
    at += BLOCK;
    if (!(at + size <= archive.size)) throw new Error('The file is not a tar archive, or it is incomplete');
    const content = archive.slice(at, at + size);
    at += Math.ceil(size / BLOCK) * BLOCK;
    const kind = textOf(header.subarray(156, 157)) || '0';
    const name = (next.path ?? textOf(header.subarray(0, 100))).split('/').at(-1) ?? '';
    // macOS adds a file "._NAME" for each file.
    if (kind === '0' && !name.startsWith('._')) members.set(name, content);
    const text = 'Lx'.includes(kind) ? await content.slice(0, 65_536).text() : '';
    if (kind === 'S' || /^\d+ GNU\.sparse\./m.test(text))
      throw new Error('The archive has a sparse file. Unpack it, and choose its files');
    next =
      kind === 'L'
        ? { path: text.split('\0')[0] }
        : { path: /^\d+ path=(.*)$/m.exec(text)?.[1], size: /^\d+ size=(\d+)$/m.exec(text)?.[1] };
  }
  return members;
}
