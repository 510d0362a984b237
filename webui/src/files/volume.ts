// Uploads and downloads the content of volumes.

import type { Context } from '../actions/action';
import { call, finish } from '../api/call';
import { hasStatus } from '../api/error';
import type { CreateVolumeRequest, Task, VolumePiece } from '../api/schema';
import { fromBase64, pause, toBase64 } from '../api/streams';
import { bytes, MIB } from '../text/format';
import { appended, type Checksum, EMPTY, hex, padded } from './checksum';
import { fill, type Sink } from './sink';

/** In base64, a piece must fit into a request of 1 MiB. */
export const PIECE = MIB / 2;
/** One a second. A host can reboot in this time. */
const ATTEMPTS = 600;

/** The piece that follows `before`, and the checksum of the file up to its end. */
async function pieceOf(file: Blob, before: Checksum, limit = file.size) {
  const end = Math.min(before.bytes + PIECE, limit);
  const data = new Uint8Array(await file.slice(before.bytes, end).arrayBuffer());
  if (data.some(Boolean)) return { sum: appended(before, data), content: { data: toBase64(data) } };
  return { sum: padded(before, end), content: { zeroBytes: String(data.length) } };
}

/** The checksum up to `end`. That lies before `known` if a node has failed, and resumes at its checkpoint. */
async function checksumTo(file: Blob, known: Checksum, end: number): Promise<Checksum> {
  if (end > file.size) throw new Error('The upload was begun with a larger file');
  let sum = end < known.bytes ? EMPTY : known;
  while (sum.bytes < end) ({ sum } = await pieceOf(file, sum, end));
  return sum;
}

/** Sends the file that a new volume waits for. `crc32`: what it had when it was exported. */
export async function send(name: string, uid: string | undefined, file: Blob, context: Context, crc32?: string) {
  const { progress, signal } = context;
  for (let sent = EMPTY, failures = 0; sent.bytes < file.size; ) {
    const { sum, content } = await pieceOf(file, sent);
    const last = sum.bytes === file.size;
    if (last && crc32 && crc32 !== hex(sum))
      throw new Error(`The file for ${name} is damaged: its CRC-32 is ${hex(sum)}, not ${crc32}. Copy it again.`);
    try {
      const place = { uid, offset: String(sent.bytes), last, fileBytes: String(file.size) };
      const answer = await call('UploadVolume', { name, ...place, ...content, crc32: hex(sum) }, signal);
      sent = await checksumTo(file, sum, Number(answer.receivedBytes ?? 0));
      failures = 0;
    } catch (error) {
      if (signal?.aborted || !hasStatus(error, 0, 409, 503, 504) || ++failures === ATTEMPTS) throw error;
      await pause(1000);
    }
    progress(`${name}: ${bytes(sent.bytes)} of ${bytes(file.size)}`);
  }
}

export async function upload(request: CreateVolumeRequest, file: Blob | undefined, context: Context): Promise<Task> {
  if (!file?.size) throw new Error('The file is empty');
  const { name = '' } = request;
  const task = await call('CreateVolume', request);
  const uid = task.subjectUid;
  try {
    await send(name, uid, file, context);
    await finish(task);
  } catch (error) {
    // The incomplete volume would block its name. If it can't be deleted, it stays in the list.
    await call('CancelTask', { name: task.meta?.name })
      .catch(async () => {
        if ((await call('GetVolume', { name })).meta?.uid === uid) await call('DeleteVolume', { name });
      })
      .catch(() => undefined);
    throw error;
  }
  return task;
}

/** Writes a volume as a raw image. The stream leaves out the parts without data. */
export async function download(
  name: string,
  pieces: AsyncIterable<VolumePiece>,
  sink: Sink,
  { progress }: Context,
): Promise<Checksum> {
  let sum = EMPTY;
  await fill(sink, async () => {
    let size = 0;
    let crc32: string | undefined;
    for await (const piece of pieces) {
      const [offset, data] = [Number(piece.offset ?? 0), fromBase64(piece.data)];
      size ||= Number(piece.sizeBytes ?? 0);
      crc32 = piece.crc32;
      if (data.length) await sink.write(offset, data);
      sum = appended(padded(sum, offset), data);
      progress(`${name}: ${bytes(offset)} of ${bytes(size)}`);
    }
    sum = padded(sum, size);
    // Hosts of version 0.1 send none.
    if (crc32 && crc32 !== hex(sum)) throw new Error(`The download of ${name} is damaged. Nothing was saved.`);
    return size;
  });
  return sum;
}
