// Images, exports, imports and backups. What the browser writes, `pvc` must read, and the other way round.
import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { copyFileSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { test } from 'node:test';
import type { Page } from 'playwright-core';
import type { Node, Vm } from '../../src/api/schema';
import { MIB } from '../../src/text/format';
import { runSteps, signedIn } from '../support/browser';
import { run } from '../support/cluster';
import { startGuest } from '../support/guests';

const DISK = Buffer.concat([
  randomBytes(MIB).fill('55aa', 510, 512, 'hex'),
  Buffer.alloc(3 * MIB),
  randomBytes(MIB),
  Buffer.alloc(3 * MIB),
]);
const BACKUP = '.test/files.backup';
const sha256 = (data: Buffer) => createHash('sha256').update(data).digest('hex');

/** Nobody can answer the dialogs for saving, so they choose the browser's private folder. */
const PICKERS = `void (showDirectoryPicker = () => navigator.storage.getDirectory(),
  showSaveFilePicker = async ({ suggestedName }) => (await showDirectoryPicker()).getFileHandle(suggestedName, { create: true }))`;

async function savedFile(page: Page, name: string, folder = ''): Promise<Buffer> {
  const url = await page.evaluate(
    async (at) => {
      const root = await navigator.storage.getDirectory();
      const handle = await (at.folder ? await root.getDirectoryHandle(at.folder) : root).getFileHandle(at.name);
      const reader = new FileReader();
      reader.readAsDataURL(await handle.getFile());
      await new Promise((resolve) => reader.addEventListener('loadend', resolve));
      return String(reader.result);
    },
    { name, folder },
  );
  return Buffer.from(url.split(',')[1] ?? '', 'base64');
}

test('images, exports and imports', async (context) => {
  const { cluster, tab, page } = await signedIn(context);
  rmSync(BACKUP, { force: true });
  const path = (name: string) => join(cluster.folder, name);
  const host = (await cluster.json<Node>('node info hv1')).status?.address?.split(':')[0] ?? '';
  const machine = host.replace(/\d+$/, '254');
  const server = createServer(({ url }, response) => {
    if (url === '/slow') response.write(DISK);
    else response.writeHead(url === '/disk' ? 200 : 404).end(DISK);
  }).listen(0, machine);
  await once(server, 'listening');
  context.after(() => server.close().closeAllConnections());
  const site = `http://${machine}:${(server.address() as AddressInfo).port}`;
  const IMPORT = ['More actions', 'Import VM'];

  /** Without what must differ between two VMs. */
  async function specOf(name: string) {
    const { spec } = await cluster.json<Vm>(`vm info ${name}`);
    return JSON.parse(
      JSON.stringify(spec, (key, value) =>
        ['mac', 'serial', 'generationId'].includes(key) ? undefined : value,
      ).replaceAll(`${name}-`, ''),
    );
  }
  async function hasDisk(volume: string) {
    await cluster.typed(`storage volume export ${volume} ${path(volume)}`);
    assert.equal(sha256(readFileSync(path(volume))), sha256(DISK));
  }

  await runSteps(context, tab, {
    async 'an image comes from a URL, and failures say why'() {
      await tab.visit('/images');
      await tab.act(['Add from URL'], { Name: 'system', URL: `${site}/disk`, 'SHA-256': sha256(DISK) });
      await tab.sees(/system.*ready/, 'tr');
      await hasDisk('system');
      for (const [Name, URL, reason] of [
        ['missing', `${site}/none`, '404'],
        ['own', `http://${host}/disk`, 'belongs to this cluster'],
      ] as const) {
        await tab.act(['Add from URL'], { Name, URL });
        await tab.sees(reason, '[role=alert]');
        await tab.press('Dismiss');
      }
    },
    async 'a task is cancelled'() {
      await tab.act(['Add from URL'], { Name: 'slow', URL: `${site}/slow` });
      await tab.visit('/tasks');
      await page.locator('tr', { hasText: 'slow' }).getByRole('button').click();
      await tab.press('Cancel task');
      await tab.sees(/slow.*cancelled/, 'tr');
      await cluster.shows('task list', /slow.*cancelled/);
    },
    async 'a new VM gets several profiles, disks and NICs, as by the command shown'() {
      for (const command of [
        'network add 20 --type bridged --description vlan20',
        'network add 21 --type bridged --description vlan21',
        'profile add small --vcpus 1 --memory 128M',
        'profile add large --memory 256M',
      ])
        await cluster.typed(command);
      await tab.visit('/vms');
      await tab.press('Create VM');
      await tab.fill({
        Name: 'first',
        Profile: 'small',
        'Profile 2': 'large',
        Image: 'system',
        'Disk 2 size': '4M',
        'Disk 3 size': '6M',
        'Disk 3 pool': 'shared',
        Network: '20',
        'Network 2': '21',
        'Start the VM': '',
      });
      await tab.checkAccessibility();
      const command = await page.innerText('dialog .command code');
      await tab.submit();
      await cluster.typed(command.slice('pvc '.length).replaceAll('first', 'second').replaceAll("'", ''));
      const spec = await specOf('first');
      assert.deepEqual([spec.vcpus, spec.memoryMib, spec.disks.length, spec.nics.length], [1, '256', 3, 2]);
      assert.deepEqual(spec, await specOf('second'));
    },
    async 'a download is written directly into its file'() {
      await page.evaluate(PICKERS);
      await tab.visit('/volumes/system');
      await tab.act(['More actions', 'Download']);
      assert.equal(sha256(await savedFile(page, 'system.raw')), sha256(DISK));
    },
    async 'a running VM is exported, and pvc imports it'() {
      await startGuest(
        cluster,
        'web1',
        '--memory 160M --max-memory 1G --image system --disk web1-data:4M,bus=scsi,rate=10M --nic network=20,link=down --meta my_size=1.10 --meta bus=no --no-recover --admin-only',
      );
      await tab.visit('/vms/web1');
      await tab.act(['More actions', 'Export']);
      assert.match(String(await tab.answer(['More actions', 'Export'])), /directory web1 already/);
      await cluster.lacks('vm snapshot list web1', /copy-/);
      mkdirSync(path('by-browser'));
      for (const name of ['web1.yaml', 'web1-root.raw', 'web1-data.raw'])
        writeFileSync(path(`by-browser/${name}`), await savedFile(page, name, 'web1'));
      await cluster.typed(`vm import ${path('by-browser')} --name web2`);
      await hasDisk('web2-root');
    },
    async 'exports of both are imported'() {
      await cluster.typed(`vm export web1 ${path('by-pvc')}`);
      for (const name of ['by-pvc', 'by-browser']) {
        const Files = readdirSync(path(name))
          .map((file) => path(`${name}/${file}`))
          .join('\n');
        await tab.visit('/vms');
        assert.match(
          String(await tab.answer(IMPORT, { Files: path(`${name}/web1.yaml`) })),
          /"web1-root.raw" is missing/,
        );
        assert.match(String(await tab.answer(IMPORT, { Files })), /vm\/web1/);
        await cluster.typed(`storage volume add x${name}-data 1M`);
        assert.match(
          String(await tab.answer(IMPORT, { Files, 'New name': `x${name}` })),
          /-data: a volume of that name exists/,
        );
        await cluster.shows(`storage volume list x${name} -o name`, /^\S+-data\n$/);
        await tab.act(IMPORT, { Files, 'New name': name });
        await page.getByRole('link', { name: 'Open', exact: true }).click();
        await tab.sees(name, 'h1');
        await hasDisk(`${name}-root`);
        assert.deepEqual(await specOf(name), await specOf('web2'));
        await tab.visit('/vms');
        for (const [content, reason] of [
          [DISK.subarray(0, 4 * MIB), /4194304 bytes, not 8388608/],
          [Buffer.from(DISK).fill(0, 4 * MIB), /CRC-32/],
        ] as const) {
          writeFileSync(path(`${name}/web1-root.raw`), content);
          assert.match(String(await tab.answer(IMPORT, { Files, 'New name': 'damaged' })), reason);
          await cluster.lacks('storage volume list', /damaged/);
        }
      }
    },
    async 'an OVA file gives the same VM as with pvc, unless it is damaged'() {
      const Files = path('mail.ova');
      copyFileSync('../cli/tests/appliance.ovf', path('mail.ovf'));
      await run('qemu-img', [
        'convert',
        '-O',
        'vmdk',
        '-o',
        'subformat=streamOptimized',
        path('system'),
        path('system.vmdk'),
      ]);
      const pack = (sum: string) => {
        writeFileSync(path('mail.mf'), `SHA256(system.vmdk)= ${sum}\n`);
        return run('tar', ['-cf', Files, '-C', cluster.folder, 'mail.ovf', 'mail.mf', 'system.vmdk']);
      };
      await tab.visit('/vms');
      await pack('0'.repeat(64));
      assert.match(String(await tab.answer(IMPORT, { Files })), /SHA-256|checksum/);
      await cluster.lacks('storage volume list', /mail/);
      await pack(sha256(readFileSync(path('system.vmdk'))));
      await tab.act(IMPORT, { Files, Network: '20' });
      await tab.sees('Import of mail.ova is done');
      await cluster.typed(`vm import ${Files} --name post --nic network=20`);
      assert.deepEqual(await specOf('mail-server-2-0'), await specOf('post'));
      await hasDisk('mail-server-2-0-root');
    },
    async 'a VM of Proxmox shows its plan, which follows the form'() {
      writeFileSync(
        path('7.conf'),
        'name: pve\nmemory: 64\nscsi0: a:system\nnet0: e1000=BC:24:11:00:00:07,bridge=br7\n',
      );
      await tab.visit('/vms');
      await tab.begin(IMPORT, { Files: `${path('7.conf')}\n${path('system')}` });
      await tab.sees(/refused: the network "br7" of net0 is not mapped/, 'pre');
      await page.getByText('More options').click();
      await tab.fill({ 'Mapped networks': 'br7=20' });
      await tab.sees(/kept +net0: e1000 of "br7", network 20/, 'pre');
      await page.locator('dialog pre + details[open]').waitFor();
      await tab.picture('import-plan');
      await tab.submit();
      await cluster.shows('vm network get pve', /bc:24:11:00:00:07/);
      await hasDisk('pve-root');
    },
    async 'a cluster with VMs refuses a restore'() {
      // With these notes, the backup needs several pieces.
      const notes = () =>
        Array.from({ length: 30 }, (_, index) => `--meta n${index}=${randomBytes(500).toString('hex')}`).join(' ');
      for (let index = 0; index < 40; index++)
        await cluster.typed(`vm define big${index} --vcpus 1 --memory 128M ${notes()}`);
      await tab.visit('/cluster');
      const [download] = await Promise.all([page.waitForEvent('download'), tab.press('Download backup')]);
      await download.saveAs(BACKUP);
      assert.ok(readFileSync(BACKUP).length > MIB / 2);
      assert.match(String(await tab.answer(['Restore backup'], { File: BACKUP })), /empty|new/);
    },
  });
});

test('the backup of that cluster in a new one', async (context) => {
  const { cluster, tab } = await signedIn(context, '--hosts', '1');
  await runSteps(context, tab, {
    async 'half of it is refused, and the whole is restored'() {
      const File = join(cluster.folder, 'half');
      writeFileSync(File, readFileSync(BACKUP).subarray(0, MIB / 4));
      await tab.visit('/cluster');
      assert.match(String(await tab.answer(['Restore backup'], { File })), /\[backup-/);
      assert.match(String(await tab.answer(['Restore backup'], { File: BACKUP })), /Restored 4\d VMs/);
      await cluster.shows('vm list', /big39/);
    },
    async 'nodes that have not joined are confirmed as off'() {
      for (const node of ['hv2', 'hv3']) await tab.act(['Confirm that a node is off', `Confirm ${node} is off`]);
      await cluster.lacks('cluster status -o json', /"hv[23]"/);
    },
  });
});
