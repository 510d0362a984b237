// Reading archives and exported specs, and checksums.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { gzipSync } from 'node:zlib';
import { stream } from '../../src/api/call';
import { downloadFile } from '../../src/files/backup';
import { appended, EMPTY, hex, padded } from '../../src/files/checksum';
import { tarMembers } from '../../src/files/tar';
import { download, upload } from '../../src/files/volume';
import { seeded } from './random';

test('archives of tar, with long names', async () => {
  const name = 'disk ä'.repeat(30);
  for (const format of ['gnu', 'pax']) {
    const bytes = execFileSync('tar', [
      '-c',
      `--format=${format}`,
      `--transform=s,package.json,in/${name},`,
      'package.json',
      'biome.json',
    ]);
    const archive = new Blob([new Uint8Array(bytes)]);
    const members = await tarMembers(archive);
    assert.deepEqual([...members.keys()], [name, 'biome.json']);
    assert.equal(await members.get(name)?.text(), readFileSync('package.json', 'utf8'));
    await assert.rejects(tarMembers(archive.slice(0, 1600)), /incomplete/);
  }
  await assert.rejects(tarMembers(new Blob(['some text '.repeat(100)])), /not a tar archive/);
});

test('a sparse member of a tar archive is refused', async () => {
  for (const format of ['gnu', 'pax']) {
    const script = `cd "$(mktemp -d)" && truncate -s 8M a.raw && tar -cS --format=${format} a.raw && rm -r "$PWD"`;
    await assert.rejects(tarMembers(new Blob([new Uint8Array(execFileSync('sh', ['-c', script]))])), /sparse/);
  }
});

test("the checksum is gzip's, and holes count as zeros", () => {
  const { below } = seeded(1);
  let [file, sum] = [Buffer.alloc(0), EMPTY];
  for (let round = 0; round < 100; round++) {
    const [hole, data] = [Buffer.alloc(below(5000)), Buffer.from(Array.from({ length: below(9) }, () => below(256)))];
    sum = appended(padded(sum, file.length + hole.length), data);
    file = Buffer.concat([file, hole, data]);
    assert.deepEqual(sum, { bytes: file.length, crc32: gzipSync(file).subarray(-8).readUInt32LE() });
  }
  assert.equal(hex(padded(EMPTY, 5 * 2 ** 30)), '193838c3');
});

test('an upload that loses sight of its task deletes a failed volume, but no ready one', async (context) => {
  let phase = '';
  const deleted: string[] = [];
  context.mock.method(globalThis, 'fetch', async (url: string, { method }: { method: string }) => {
    if (url.includes('/tasks/')) return new Response('{}', { status: 404 });
    if (method === 'DELETE') deleted.push(phase);
    const task = { meta: { name: 't' }, subjectUid: 'u', state: 'TASK_STATE_RUNNING' };
    const volume = { meta: { uid: 'u' }, status: { phase } };
    if (url.endsWith('/volumes')) return new Response(JSON.stringify(task));
    return new Response(JSON.stringify(method === 'GET' ? volume : { receivedBytes: '4' }));
  });
  for (phase of ['VOLUME_PHASE_READY', 'VOLUME_PHASE_FAILED'])
    await assert.rejects(upload({ name: 'a' }, new Blob(['data']), { values: {}, changed: [], progress() {} }), /404/);
  assert.deepEqual(deleted, ['VOLUME_PHASE_FAILED']);
});

test('a download that ends early is not saved', async (context) => {
  let [body, saved] = ['', 0];
  context.mock.method(globalThis, 'fetch', async () => new Response(body));
  const sink = { async write() {}, async abort() {}, close: async () => void saved++ };
  const quiet = { values: {}, changed: [], progress() {} };
  const volume = () => download('a', stream('DownloadVolume', { name: 'a' }), sink, quiet);
  const file = () => downloadFile(stream('DownloadBackupFile', {}), sink, quiet);

  body = '{"sizeBytes":"8"}\n';
  await assert.rejects(volume(), /incomplete/);
  body += `{"offset":"8","crc32":"${hex(padded(EMPTY, 8))}"}\n`;
  await volume();
  body = '{"file":{"kind":"BACKUP_FILE_KIND_FILE","sizeBytes":"8"}}\n{"data":"AAAA"}\n';
  await assert.rejects(file(), /incomplete/);
  body = '{"file":{"kind":"BACKUP_FILE_KIND_DIRECTORY"}}\n{"data":"AA';
  await assert.rejects(file(), /incomplete/);
  assert.equal(saved, 1);
});
