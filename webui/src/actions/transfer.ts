// Uploads and downloads files.
import { call, finish, stream } from '../api/call';
import { hasStatus } from '../api/error';
import type { CreateVolumeRequest, Task } from '../api/schema';
import { fromBase64, pause, toBase64 } from '../api/streams';
import { bytes, MIB } from '../text/format';
import type { Context } from './action';

/** In base64, a piece must fit into a request of 1 MiB. */
const PIECE = MIB / 2;
const ATTEMPTS = 30;

export async function upload(request: CreateVolumeRequest, { file, progress, signal }: Context): Promise<Task> {
  if (!file?.size) throw new Error('The file is empty');
  const { name } = request;
  const task = await call('CreateVolume', request);
  try {
    for (let offset = 0, failures = 0; offset < file.size; ) {
      const piece = new Uint8Array(await file.slice(offset, offset + PIECE).arrayBuffer());
      const content = piece.some(Boolean) ? { data: toBase64(piece) } : { zeroBytes: String(piece.length) };
      try {
        const answer = await call(
          'UploadVolume',
          { name, offset: String(offset), last: offset + PIECE >= file.size, ...content },
          signal,
        );
        offset = Number(answer.receivedBytes ?? 0);
        failures = 0;
      } catch (error) {
        if (signal?.aborted || !hasStatus(error, 0, 409, 503, 504) || ++failures === ATTEMPTS) throw error;
        await pause(1000);
      }
      progress(`${bytes(offset)} of ${bytes(file.size)}`);
    }
  } catch (error) {
    // The incomplete volume would block its name. If it can't be deleted, it stays in the list.
    await call('DeleteVolume', { name }).catch(() => undefined);
    throw error;
  }
  await finish(task);
  return task;
}

function save(name: string, parts: Blob[]) {
  const href = URL.createObjectURL(new Blob(parts));
  Object.assign(document.createElement('a'), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

export async function downloadBackup() {
  const parts = [];
  for await (const { data } of stream('BackupCluster', {})) parts.push(new Blob([fromBase64(data)]));
  save(`pvc-${new Date().toISOString().slice(0, 10)}.backup`, parts);
  return {};
}

export async function downloadVolume(request: { name?: string }, { progress, signal }: Context) {
  const zeros = new Blob([new Uint8Array(16 * MIB)]);
  const parts: Blob[] = [];
  let [written, size] = [0, 0];
  const append = (part: Blob) => {
    parts.push(part);
    written += part.size;
  };
  // The stream leaves out the parts without data.
  const fillTo = (end: number) => {
    while (written < end) append(zeros.slice(0, end - written));
  };
  for await (const piece of stream('DownloadVolume', request, signal)) {
    size ||= Number(piece.sizeBytes ?? 0);
    fillTo(Number(piece.offset ?? 0));
    append(new Blob([fromBase64(piece.data)]));
    progress(`${bytes(written)} of ${bytes(size)}`);
  }
  fillTo(size);
  save(`${request.name}.raw`, parts);
  return {};
}
