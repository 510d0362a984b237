// Backups: their files, all ways to restore them, tests, damage, and the return of a lost cluster. It needs guestfish.
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { cpSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { ListBackupsResponse } from '../../src/api/schema';
import { MIB } from '../../src/text/format';
import { DESKTOP, PHONE, runSteps, signedIn } from '../support/browser';
import { run, VAULT } from '../support/cluster';
import { assertUnderstood } from '../support/commands';
import { startGuest } from '../support/guests';
import { MARKUP } from '../support/objects';

const CONTENT = randomBytes(3 * MIB + 5);
const FOLDER = 'a b+c&d#ü%20';
const KEY = 'the key of the vault';
const SAVED = '.test/vault';

test('backups', async (context) => {
  const { cluster, tab, page } = await signedIn(context, '--hosts', '1');
  rmSync(SAVED, { recursive: true, force: true });
  const path = (name: string) => join(cluster.folder, name);
  const vault = join(cluster.state, 'shared/vault');
  const ended = (kind: string, times = 1) =>
    cluster.shows('task list', new RegExp(`(${kind} .*succeeded[^]*){${times}}`));
  let menu = '';

  async function download(buttons: string[]) {
    const [saved] = await Promise.all([page.waitForEvent('download'), tab.act(buttons)]);
    return saved.path();
  }

  await runSteps(context, tab, {
    async 'a wrong directory is corrected in the form'() {
      await tab.visit('/backups');
      assert.match(String(await tab.answer(['Add directory'], { Name: 'vault', Directory: 'vault' })), /^Directory: /);
      await tab.act(['Add directory'], { Name: 'vault', Directory: VAULT, 'Key of an existing repository': KEY });
      await tab.sees(/ready.*Keysaved/);
    },
    async 'a plan backs up a running VM'() {
      mkdirSync(path(`tree/${FOLDER}`), { recursive: true });
      writeFileSync(path(`tree/${FOLDER}/data.bin`), CONTENT);
      writeFileSync(path(`tree/${MARKUP}`), '');
      await run('mke2fs', ['-q', '-t', 'ext4', '-d', path('tree'), path('disk.raw'), '16M']);
      await cluster.typed(`storage volume import web1-data ${path('disk.raw')} --raw`);
      await startGuest(cluster, 'web1', '--memory 160M --disk web1-data');
      await tab.act(['Add plan'], { Name: 'nightly' });
      await tab.act(['Actions for nightly', 'Edit plan'], { Keep: '3,7d', 'Time of day': '03:30' });
      await tab.sees(/03:30.*3,7d/, 'tr');
      await tab.act(['Actions for nightly', 'Run now']);
      await tab.sees(/web1good/, 'tr');
      const { backups = [] } = await cluster.json<ListBackupsResponse>('backup list web1');
      menu = `Actions for ${backups[0]?.id?.slice(0, 8)}`;
    },
    async 'its files are listed as text, and downloaded'() {
      // Nobody can answer the dialog for saving, so this is a browser without it.
      await page.evaluate('showSaveFilePicker = undefined');
      await tab.visit('/vms/web1/backups');
      await page.getByRole('link', { name: 'Browse' }).click();
      await tab.sees('This may take a minute');
      await tab.sees(MARKUP, 'tr');
      await tab.checkAccessibility();
      await page.setViewportSize(PHONE);
      await tab.check();
      await page.setViewportSize(DESKTOP);
      assert.equal(readFileSync(await download([`Actions for ${MARKUP}`, 'Download'])).length, 0);
      await page.getByRole('link', { name: FOLDER }).click();
      assert.ok(CONTENT.equals(readFileSync(await download(['Actions for data.bin', 'Download']))));
      assert.match((await run('tar', ['-tf', await download(['Download as tar'])])).stdout, /data\.bin/);
      await assertUnderstood(await page.innerText('.commands code'));
      await tab.visit(`${page.url()}-missing`);
      await tab.sees('missing', '[role=alert]');
    },
    async 'it is tested'() {
      await tab.visit('/vms/web1/backups');
      await tab.act([menu, 'Test'], { 'Text on the serial console': 'web1' });
      await tab.sees(/Last restore testpassed/);
    },
    async 'it is restored: one disk, at once, and in place'() {
      await tab.act([menu, 'Restore one disk'], { Disk: 'web1-data', Name: 'old-data' });
      await ended('backup.restore');
      await tab.act([menu, 'Restore as new VM'], {
        Name: 'web2',
        'Start it at once, and copy its disks while it runs': 'true',
      });
      await ended('volume.move');
      await cluster.shows('vm list web2', /running/);
      await cluster.typed('vm stop web2');
      await cluster.typed('vm stop web1');
      await tab.sees('stopped', '.heading');
      await tab.act([menu, 'Restore in place']);
      await ended('backup.restore', 3);
      // They have no backups, which would fail the cluster's restore.
      await cluster.typed('vm remove web2 --attached-volumes');
      await cluster.typed('storage volume remove old-data');
      await cluster.typed('backup create --cluster');
      cpSync(vault, SAVED, { recursive: true });
    },
    async 'a fault leads to the damaged backup, which is removed'() {
      const packs = join(vault, 'data');
      for (const folder of readdirSync(packs))
        for (const name of readdirSync(join(packs, folder))) {
          const pack = readFileSync(join(packs, folder, name));
          if (pack.length > MIB) writeFileSync(join(packs, folder, name), pack.fill(0, 1000, 2000));
        }
      await tab.visit('/backups/repositories');
      await tab.act(['Verify']);
      await tab.visit('/tasks');
      await page.getByRole('link', { name: 'Show repositories' }).click();
      await page.getByRole('link', { name: /backups? of vm\/web1/ }).click();
      await tab.sees(/web1.*damaged/, 'tr');
      await tab.checkAccessibility();
      await tab.act([menu, 'Remove']);
      await tab.sees('No backups were found');
    },
    async 'the plan is paused and removed'() {
      await tab.visit('/backups/plans');
      await tab.act(['Actions for nightly', 'Pause']);
      await tab.sees('paused', 'tr');
      await tab.act(['Actions for nightly', 'Remove']);
      await tab.sees('There are no plans yet');
    },
  });
});

test('that cluster comes back from its repository', async (context) => {
  const { cluster, tab } = await signedIn(context, '--hosts', '1');
  cpSync(SAVED, join(cluster.state, 'shared/vault'), { recursive: true });
  await runSteps(context, tab, {
    async 'its VM is restored, and the repository is made writable'() {
      await tab.visit('/backups');
      await tab.act(['Restore lost cluster'], { Repository: VAULT, Key: KEY });
      await tab.sees('web1', 'tr');
      await cluster.shows('task list', /cluster\.restore.*succeeded/);
      await tab.visit('/backups/repositories');
      await tab.sees('read-only');
      await tab.act(['Actions for restored', 'Edit repository'], { 'Only restore from it': '' });
      await tab.sees('Stateready');
    },
  });
});
