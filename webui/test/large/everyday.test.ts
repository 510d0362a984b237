// A day's work on a cluster of one host: forms, uploads, the screen, the search, and the pages for admins.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { test } from 'node:test';
import { call } from '../../src/api/call';
import type { AuditEntry } from '../../src/api/schema';
import { screenSteps } from '../browser/screen';
import { runSteps, signedIn } from '../support/browser';
import { eventually } from '../support/cluster';
import { assertUnderstood } from '../support/commands';
import { formSteps } from './forms';

/** What is typed, and the first result. */
const SEARCHES = {
  'stop desk': 'Action Power off desk',
  'start desk': 'Action Start desk',
  'shutdown desk': 'Action Shut down desk',
  'console desk': 'Tab Console desk',
  'snapshot desk': 'Action Take snapshot desk',
  'flush hv1': 'Action Start maintenance hv1',
  'acl lan': 'Tab Firewall lan 1001',
  users: 'Tab Users Cluster',
  audit: 'Tab Audit Cluster',
  backup: 'Page Backups',
  ceph: 'Tab Ceph Storage',
  'mail server': 'VM first',
  '10.7.0.0': 'Network lan',
};

test("a day's work in the web interface", async (context) => {
  const { cluster, tab, page } = await signedIn(context, '--hosts', '1');

  await runSteps(context, tab, {
    ...formSteps(cluster, tab),
    ...screenSteps(cluster, tab),
    async 'the search knows tabs, descriptions and the verbs of pvc'() {
      await tab.visit('/');
      await page.keyboard.press('/');
      for (const [query, expected] of Object.entries(SEARCHES)) {
        await page.getByRole('combobox', { name: 'Search' }).fill(query);
        await eventually(async () =>
          assert.match((await page.innerText('#hit0')).replace(/\s+/g, ' '), RegExp(`^${expected}`)),
        );
      }
      await page.keyboard.press('Escape');
    },
    async 'a chart shows its values for the pointer and the keys, in the chosen time range'() {
      const usage = [1, 2, 3].map((hour) => ({
        time: new Date(Date.now() - (4.5 - hour) * 3_600_000).toISOString(),
        cpusUsed: hour + 0.5,
      }));
      await page.route(/usage\/history/, (route) => route.fulfill({ json: { usage } }));
      await tab.visit('/vms/first/usage');
      const chart = page.getByRole('slider', { name: /^CPU/ });
      await chart.hover({ position: { x: 1, y: 20 } });
      await tab.sees(/1\.5 CPUs busy.*at .*\d\d:\d\d/, '.chart');
      await chart.press('ArrowRight');
      await tab.sees('2.5 CPUs busy', '.chart');
      await tab.picture('charts');
      await tab.press('1 hour');
      await tab.sees('no measurements in this time range');
      await page.unroute(/usage\/history/);
    },
    async 'a new firewall rule goes before one that drops everything, and one behind it is marked'() {
      await tab.visit('/networks/1001/firewall');
      await tab.act(['Add rule'], { Name: 'closed', Action: 'drop' });
      await tab.sees(/closedin10/, 'tr');
      await tab.act(['Add rule'], { Name: 'ssh', Action: 'accept', Protocol: 'tcp', Ports: '22' });
      await tab.sees(/sshin5tcp 22 accept/, 'tr');
      await tab.begin(['Actions for ssh', 'Edit rule'], { Order: '30' });
      await tab.sees('would never match', 'dialog');
      await tab.picture('rule-warning');
      await tab.submit();
      await tab.sees(/ssh.*never reached: after "closed"/, 'tr');
      await tab.picture('rules');
    },
    async 'a notifier is added, changed, tested and removed'() {
      const server = createServer((_, response) => response.end()).listen(0, await cluster.machine());
      await once(server, 'listening');
      context.after(() => server.close().closeAllConnections());
      const { address, port } = server.address() as AddressInfo;
      await tab.visit('/cluster');
      await tab.sees('No notifier sends faults');
      await tab.visit('/cluster/notifications');
      await tab.press('Add webhook');
      await page.getByText('More options').click();
      await tab.submit({ Name: 'chat', URL: `http://${address}:${port}/hush`, Password: 'sesame' });
      await tab.begin(['Actions for chat', 'Edit notifier'], { 'New URL': `https://${address}:${port}/other` });
      await page.locator('dialog [type=submit]').click();
      await tab.sees(/^Password: /, 'dialog [role=alert]');
      await tab.picture('notifier');
      await tab.submit({ 'New URL': '', 'Minimum severity': 'critical' });
      await tab.sees(/chat.*critical/, 'tr');
      const request = once(server, 'request');
      assert.match(String(await tab.answer(['Actions for chat', 'Send a test'])), /accepted/);
      const [{ url, headers }] = await request;
      assert.deepEqual([url, headers.authorization], ['/hush', 'Bearer sesame']);
      await tab.act(['Actions for chat', 'Remove']);
      await tab.sees('There are no notifiers');
    },
    async 'the audit log is searched, paged and exported, and the report has old and new values'() {
      for (let round = 0; round < 105; round++) await call('UpdateVm', { name: 'first', priority: 100 + round });
      await tab.visit('/cluster/audit');
      await tab.fill({ About: 'first', Kind: 'change' });
      await tab.sees('--about=first --kind=change', '.commands');
      await assertUnderstood(await page.innerText('.commands code'));
      await page.locator('tr', { hasText: 'desk' }).first().waitFor({ state: 'detached' });
      await tab.sees(/203.*204/, 'tr');
      await tab.picture('audit');
      await page.getByRole('link', { name: 'Older' }).click();
      await tab.sees(/user\/ada.*create.*first/, 'tr');
      await page.evaluate('showSaveFilePicker = undefined');
      const [saved] = await Promise.all([page.waitForEvent('download'), tab.answer(['Export'])]);
      const lines = readFileSync(await saved.path(), 'utf8')
        .trimEnd()
        .split('\n');
      const entries: AuditEntry[] = lines.map((line) => JSON.parse(line));
      assert.ok(entries.length > 105 && entries.every(({ kind }) => kind === 'AUDIT_KIND_CHANGE'));
      await tab.visit('/reports/changes');
      await tab.sees(/memory 160.*192/, 'tr');
    },
    async 'with strict roles, a viewer is told why there is no log, and it is asked for once'() {
      await tab.visit('/cluster');
      await tab.sees(/Strict rolesoff/);
      await tab.act(['Edit settings'], { 'Strict roles': 'true' });
      await tab.sees(/Strict roleson/);
      const { secret } = await call('CreateApiToken', { name: 'guest', role: 'ROLE_VIEWER' });
      let asked = 0;
      page.on('websocket', (socket) => socket.url().includes('/log') && asked++);
      await tab.load(`${cluster.origin}/vms/desk#token=${secret}`);
      await tab.sees('With strict roles, the log needs the role operator', '.console');
      await page.waitForTimeout(4000);
      assert.equal(asked, 1);
      await tab.check();
    },
  });
});
