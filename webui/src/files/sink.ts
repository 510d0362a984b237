// Saves files on the user's computer: directly where the browser allows that, otherwise as a download.
import { MIB } from '../text/format';

declare global {
  var showSaveFilePicker: ((options: { suggestedName: string }) => Promise<FileSystemFileHandle>) | undefined;
  var showDirectoryPicker: ((options: { mode: 'readwrite' }) => Promise<FileSystemDirectoryHandle>) | undefined;
}

/** A new file. It gets its content only when it is closed. */
export interface Sink {
  /** Positions must increase. Gaps are zeros. */
  write(position: number, data: Uint8Array<ArrayBuffer>): Promise<void>;
  close(size: number): Promise<void>;
  abort(): Promise<void>;
}

export interface Folder {
  create(name: string): Promise<Sink>;
  discard(): Promise<void>;
}

export const savingNote = () =>
  globalThis.showSaveFilePicker
    ? 'Keep this tab open until it is done.'
    : 'This browser collects each file before it saves it. For large disks, use Chromium or the command.';

/** `write` returns the size of the file. If it fails, nothing is saved. */
export async function fill(sink: Sink, write: () => Promise<number>) {
  try {
    await sink.close(await write());
  } catch (error) {
    await sink.abort().catch(() => undefined);
    throw error;
  }
}

async function direct(handle: FileSystemFileHandle): Promise<Sink> {
  const file = await handle.createWritable();
  return {
    write: (position, data) => file.write({ type: 'write', position, data }),
    close: (size) => file.truncate(size).then(() => file.close()),
    abort: () => file.abort(),
  };
}

export function collected(name: string): Sink {
  const zeros = new Blob([new Uint8Array(16 * MIB)]);
  const parts: Blob[] = [];
  let written = 0;
  const append = (part: Blob) => {
    parts.push(part);
    written += part.size;
  };
  const fillTo = (end: number) => {
    while (written < end) append(zeros.slice(0, end - written));
  };
  return {
    async write(position, data) {
      fillTo(position);
      append(new Blob([data]));
    },
    async close(size) {
      fillTo(size);
      const href = URL.createObjectURL(new Blob(parts));
      Object.assign(document.createElement('a'), { href, download: name }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000);
    },
    async abort() {
      parts.length = 0;
    },
  };
}

function notChosen(error: Error): never {
  throw error.name === 'AbortError' ? new Error('No place to save it was chosen.') : error;
}

/** Browsers ask for a place only directly after a click. */
export async function chooseFile(name: string): Promise<Sink> {
  const handle = await globalThis.showSaveFilePicker?.({ suggestedName: name }).catch(notChosen);
  return handle ? direct(handle) : collected(name);
}

/** Makes a new folder inside one that the user chooses. */
export async function chooseFolder(name: string): Promise<Folder> {
  const parent = await globalThis.showDirectoryPicker?.({ mode: 'readwrite' }).catch(notChosen);
  if (!parent) return { create: async (file) => collected(file), async discard() {} };
  const existing = await parent.getDirectoryHandle(name).catch((error: Error) => {
    if (error.name !== 'NotFoundError') throw error;
  });
  if (existing) throw new Error(`There is a directory ${name} already. Choose another place.`);
  const folder = await parent.getDirectoryHandle(name, { create: true });
  return {
    create: async (file) => direct(await folder.getFileHandle(file, { create: true })),
    discard: () => parent.removeEntry(name, { recursive: true }).catch(() => undefined),
  };
}
