// Uploads and downloads the content of volumes.

import type { Context } from '../actions/action';
import { call, caller, finish, signedIn } from '../api/call';
import { hasRule, hasStatus, isTemporary } from '../api/error';
import type { CreateVolumeRequest, Task, VolumePiece } from '../api/schema';
import { fromBase64, pause, toBase64 } from '../api/streams';
import { bytes, MIB, nameOf } from '../text/format';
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
  if (end > file.size) throw new Error('The upload was started with a larger file');
  let sum = end < known.bytes ? EMPTY : known;
  while (sum.bytes < end) ({ sum } = await pieceOf(file, sum, end));
  return sum;
}

/** Sends the file that a new volume waits for. `crc32`: what it had when it was exported. */
export async function send(name: string, uid: string | undefined, file: Blob, context: Context, crc32?: string) {
  const { progress, signal } = context;
  for (let sent = EMPTY, failures = 0; sent.bytes < file.size;) {
    const { sum, content } = await pieceOf(file, sent);
    const last = sum.bytes === file.size;
    if (last && crc32 && crc32 !== hex(sum))
      throw new Error(`The file for ${name} is damaged: its CRC-32 is ${hex(sum)}, not ${crc32}. Copy it again.`);
    try {
      const place = { uid, offset: String(sent.bytes), last, fileBytes: String(file.size) };
      const answer = await call('UploadVolume', { name, ...place, ...content, crc32: hex(sum) }, signal);
      sent = await checksumTo(file, sum, Number(answer.receivedBytes ?? 0));
      failures = 0;
      progress(`${name}: ${bytes(sent.bytes)} of ${bytes(file.size)}`, { done: sent.bytes, total: file.size });
    } catch (error) {
      if (hasRule(error, 'awaits-turn')) failures = 0;
      if (hasStatus(error, 401)) await signedIn(signal);
      else if (!isTemporary(error) || ++failures === ATTEMPTS) throw error;
      else {
        progress(`Waiting: ${(error as Error).message}`);
        await pause(1000);
      }
    }
  }
}

/** The task of the caller's own upload that a closed tab has left under this name. */
async function interrupted({ name, spec }: CreateVolumeRequest): Promise<Task | undefined> {
  const volume = await call('GetVolume', { name });
  const { import: source, image } = volume.spec ?? {};
  if (volume.status?.phase !== 'VOLUME_PHASE_CREATING' || !source || source.url || !image !== !spec?.image) return;
  const { tasks = [] } = await call('ListTasks', { subject: `volume/${name}`, state: 'TASK_STATE_RUNNING' });
  return tasks.find((task) => task.subjectUid === volume.meta?.uid && task.actor === caller.value?.identity);
}

/** The volumes that this tab is sending. */
const sending = new Set<string>();

export async function upload(request: CreateVolumeRequest, file: Blob | undefined, context: Context): Promise<Task> {
  if (!file?.size) throw new Error('The file is empty');
  const { name = '' } = request;
  const task = await call('CreateVolume', request, context.signal).catch(async (error) => {
    const earlier = hasRule(error, 'name-taken') && !sending.has(name) && (await interrupted(request));
    if (!earlier) throw error;
    return earlier;
  });
  const uid = task.subjectUid;
  sending.add(name);
  try {
    await send(name, uid, file, context);
    context.progress('Checking…');
    await finish(task, undefined, context.signal);
  } catch (error) {
    // The right file can still continue it.
    if (hasRule(error, 'same-file')) throw error;
    // The incomplete volume would block its name. If it can't be deleted, it stays in the list.
    await call('CancelTask', { name: nameOf(task) })
      .catch(async () => {
        // It may have been completed and used while this tab slept, or waited for a sign-in.
        const { meta, status } = await call('GetVolume', { name });
        if (meta?.uid === uid && status?.phase !== 'VOLUME_PHASE_READY') await call('DeleteVolume', { name });
      })
      .catch(() => undefined);
    throw error;
  } finally {
    sending.delete(name);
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
      progress(`${name}: ${bytes(offset)} of ${bytes(size)}`, { done: offset, total: size });
    }
    sum = padded(sum, size);
    // Without the checksum, a truncated stream looks like a volume that ends in zeros.
    if (!crc32)
      throw new Error(`The download of ${name} is incomplete, or its host has version 0.1. Nothing was saved.`);
    if (crc32 !== hex(sum)) throw new Error(`The download of ${name} is damaged. Nothing was saved.`);
    return size;
  });
  return sum;
}
