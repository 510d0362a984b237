// The interface with 5,000 VMs, and the slower checks of accessibility. Prints what it measures.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { call } from '../../src/api/call';
import { bytes } from '../../src/text/format';
import { allPages, DESKTOP, PHONE, runSteps, Tab } from '../support/browser';
import { launch } from '../support/chromium';
import { startCluster } from '../support/cluster';
import { createObjects } from '../support/objects';

const NAMES = Array.from({ length: 4999 }, (_, index) => `vm${index + 1}`);

async function forEach(names: string[], work: (name: string) => Promise<unknown>) {
  const queue = names.values();
  await Promise.all(
    Array.from({ length: 16 }, async () => {
      for (const name of queue) await work(name);
    }),
  );
}

async function timed(what: string, work: () => Promise<unknown>) {
  const start = performance.now();
  await work();
  console.log(`${what}: ${Math.round(performance.now() - start)} ms`);
}

test('the web interface with 5,000 VMs', async (context) => {
  const cluster = await startCluster(context);
  const tab = await Tab.open(context, await launch(cluster));
  const { page } = tab;
  const devtools = await page.context().newCDPSession(page);
  const metric = async (name: string) =>
    (await devtools.send('Performance.getMetrics')).metrics.find((one) => one.name === name)?.value ?? Number.NaN;

  await runSteps(context, tab, {
    async 'the VMs are defined'() {
      await createObjects('large');
      await call('CreateVm', {
        name: 'web1',
        profiles: ['tiny'],
        spec: { disks: [{ volume: 'web1-root', createBytes: '8388608' }] },
      });
      await forEach(NAMES, (name) => call('CreateVm', { name, profiles: ['tiny'], spec: {} }));
    },
    async 'the list loads, scrolls, sorts and filters'() {
      await timed('sign in and load all VMs', async () => {
        await tab.load(cluster.link.replace('/#', '/vms#'));
        await tab.sees('5,000 VMs');
      });
      assert.ok((await page.locator('tr').count()) < 100);
      await page.keyboard.type('j'.repeat(70), { delay: 30 });
      await tab.sees(/^vm70$/, 'a:focus');
      await timed('scroll to the end', async () => {
        await page.locator('.windowed').evaluate((box) => box.scrollTo(0, box.scrollHeight));
        await tab.sees('web1', 'tr');
      });
      await timed('sort twice', async () => {
        await tab.press('Name');
        await tab.press('Name');
        await tab.sees(/^vm1$/, 'td');
      });
      await timed('filter', async () => {
        await page.getByLabel('Filter').fill('vm49');
        await tab.sees('111 of 5,000');
      });
    },
    async 'the list follows many changes'() {
      await tab.visit('/vms?q=-tag:changed');
      await devtools.send('Performance.enable', { timeDomain: 'threadTicks' });
      const before = await metric('TaskDuration');
      await timed('make and show 1,000 changes', async () => {
        await forEach(NAMES.slice(0, 1000), (name) => call('UpdateVm', { name, addTags: ['changed'] }));
        await tab.sees('4,000 of 5,000');
      });
      console.log(`CPU time of the page meanwhile: ${Math.round(((await metric('TaskDuration')) - before) * 1000)} ms`);
      await devtools.send('HeapProfiler.collectGarbage');
      console.log(`JavaScript heap: ${bytes(await metric('JSHeapUsedSize'))}`);
    },
    async 'the states of backups load, and are filtered'() {
      await timed('load the states of backups', async () => {
        await tab.visit('/backups');
        await tab.sees('5,000 uncovered');
      });
      assert.ok((await page.locator('tr').count()) < 100);
      await page.getByLabel('Filter').fill('vm4999');
      await tab.sees('vm4999', 'tr');
    },
    async 'every page is accessible in the dark theme, also on a phone'() {
      await page.emulateMedia({ colorScheme: 'dark' });
      for (const path of allPages('hv1')) {
        await tab.visit(path);
        await tab.settled();
        for (const size of [PHONE, DESKTOP]) {
          await page.setViewportSize(size);
          await tab.check();
          await tab.checkAccessibility();
        }
      }
    },
  });
});
