// Reading archives and exported specs.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { readSpec, writeSpec } from '../../src/files/saved-vm';
import { tarMembers } from '../../src/files/tar';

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
    await assert.rejects(tarMembers(archive.slice(0, 1600)), /not complete/);
  }
  await assert.rejects(tarMembers(new Blob(['some text '.repeat(100)])), /no tar archive/);
});

test('a spec has units and short names, and notes stay as they are', () => {
  const spec = readSpec(
    "vcpus: 1\nmemory: 2G\nfirmware: secure-boot\nmeta: {size: '1.10', a_b: c}\ndisks:\n- {volume: a, read_only: true}",
  );
  assert.deepEqual(spec, {
    vcpus: 1,
    memoryMib: '2048',
    firmware: 'FIRMWARE_SECURE_BOOT',
    meta: { size: '1.10', a_b: 'c' },
    disks: [{ volume: 'a', readOnly: true }],
  });
  assert.deepEqual(readSpec(writeSpec({ ...spec, home: 'hv1' })), spec);
  for (const text of ['', 'hello', 'vcpus: 1\ndisks: 3']) assert.throws(() => readSpec(text), /does not describe a VM/);
});
