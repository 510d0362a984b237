// Downloads and restores backups of the cluster's state, and downloads files from the backups of VMs.
import type { Context } from '../actions/action';
import { call, patiently, stream } from '../api/call';
import type { BackupFilePiece, RestoreClusterResponse } from '../api/schema';
import { fromBase64, toBase64 } from '../api/streams';
import { bytes } from '../text/format';
import { collected, fill, type Sink } from './sink';
import { PIECE } from './volume';

export async function downloadBackup(_: object, { signal }: Context) {
  const sink = collected(`pvc-${new Date().toISOString().slice(0, 10)}.backup`);
  let size = 0;
  for await (const piece of stream('BackupCluster', {}, signal)) {
    const data = fromBase64(piece.data);
    await sink.write(size, data);
    size += data.length;
  }
  await sink.close(size);
  return {};
}

/** The size of a directory's archive is not known before its end. */
export async function downloadFile(pieces: AsyncIterable<BackupFilePiece>, sink: Sink, { progress }: Context) {
  progress('Opening the backup. This may take a minute.');
  await fill(sink, async () => {
    let size = 0;
    let total = 0;
    for await (const piece of pieces) {
      if (piece.file?.kind === 'BACKUP_FILE_KIND_FILE') total = Number(piece.file.sizeBytes ?? 0);
      const data = fromBase64(piece.data);
      if (!data.length) continue;
      await sink.write(size, data);
      size += data.length;
      progress(bytes(size) + (total ? ` of ${bytes(total)}` : ''), { done: size, total });
    }
    if (size < total) throw new Error('The download is incomplete. Nothing was saved.');
    return size;
  });
}

const pieceAt = async (file: Blob, offset: number) =>
  new Uint8Array(await file.slice(offset, offset + PIECE).arrayBuffer());

async function checksum(file: Blob): Promise<string> {
  const hash = (await import('@noble/hashes/blake3.js')).blake3.create({});
  for (let offset = 0; offset < file.size; offset += PIECE) hash.update(await pieceAt(file, offset));
  return [...hash.digest()].map((byte) => byte.toString(16).padStart(2, '0')).join('');
}

/** The cluster checks the file. A new leader says where to go on. */
export async function restoreBackup({
  files: [file] = [],
  progress,
  signal,
}: Context): Promise<RestoreClusterResponse> {
  if (!file?.size) throw new Error('The file is empty');
  const backup = await checksum(file);
  for (let offset = 0; ;) {
    const last = offset + PIECE >= file.size;
    progress(last ? 'Checking and restoring…' : `${bytes(offset)} of ${bytes(file.size)}`);
    const request = { backup, offset: String(offset), data: toBase64(await pieceAt(file, offset)), last };
    const answer = await patiently(() => call('RestoreCluster', request, signal), signal);
    if (answer.done) return answer;
    offset = Number(answer.nextOffset ?? 0);
  }
}
