// Downloads and restores backups of the cluster's state.
import type { Context } from '../actions/action';
import { call, patiently, stream } from '../api/call';
import type { RestoreClusterResponse } from '../api/schema';
import { fromBase64, toBase64 } from '../api/streams';
import { bytes } from '../text/format';
import { collected } from './sink';
import { PIECE } from './volume';

export async function downloadBackup() {
  const sink = collected(`pvc-${new Date().toISOString().slice(0, 10)}.backup`);
  let size = 0;
  for await (const piece of stream('BackupCluster', {})) {
    const data = fromBase64(piece.data);
    await sink.write(size, data);
    size += data.length;
  }
  await sink.close(size);
  return {};
}

const pieceAt = async (file: Blob, offset: number) =>
  new Uint8Array(await file.slice(offset, offset + PIECE).arrayBuffer());

async function checksum(file: Blob): Promise<string> {
  const hash = (await import('@noble/hashes/blake3')).blake3.create({});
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
  for (let offset = 0; ; ) {
    const last = offset + PIECE >= file.size;
    progress(last ? 'Checking and restoring…' : `${bytes(offset)} of ${bytes(file.size)}`);
    const request = { backup, offset: String(offset), data: toBase64(await pieceAt(file, offset)), last };
    const answer = await patiently(() => call('RestoreCluster', request), signal);
    if (answer.done) return answer;
    offset = Number(answer.nextOffset ?? 0);
  }
}
