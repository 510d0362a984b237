// Uploads and downloads the content of volumes.

import type { Context } from '../actions/action';
import { call, finish, type RequestOf, stream } from '../api/call';
import { hasStatus } from '../api/error';
import type { CreateVolumeRequest, Task } from '../api/schema';
import { fromBase64, pause, toBase64 } from '../api/streams';
import { bytes, MIB } from '../text/format';
import { fill, type Sink } from './sink';

/** In base64, a piece must fit into a request of 1 MiB. */
export const PIECE = MIB / 2;
const ATTEMPTS = 30;

export async function upload(
  request: CreateVolumeRequest,
  file: Blob | undefined,
  { progress, signal }: Context,
): Promise<Task> {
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
      progress(`${name}: ${bytes(offset)} of ${bytes(file.size)}`);
    }
    await finish(task);
  } catch (error) {
    // The incomplete volume would block its name. If it can't be deleted, it stays in the list.
    await call('DeleteVolume', { name }).catch(() => undefined);
    throw error;
  }
  return task;
}

/** Writes a volume as a raw image. The stream leaves out the parts without data. */
export async function download(request: RequestOf<'DownloadVolume'>, sink: Sink, { progress, signal }: Context) {
  await fill(sink, async () => {
    let size = 0;
    for await (const piece of stream('DownloadVolume', request, signal)) {
      size ||= Number(piece.sizeBytes ?? 0);
      await sink.write(Number(piece.offset ?? 0), fromBase64(piece.data));
      progress(`${request.name}: ${bytes(piece.offset)} of ${bytes(size)}`);
    }
    return size;
  });
}
