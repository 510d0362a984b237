// Upgrades by the forms. They need systemd and Debian packages, so this runs on whole hosts.
// pytest builds the packages: see tests/cluster/test_web.py.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import type { UpgradePlan } from '../../src/api/schema';
import { runSteps, Tab } from '../support/browser';
import { launchBeside } from '../support/chromium';
import { eventually, PROGRAMS, run } from '../support/cluster';

test('upgrades', async (context) => {
  const lab = spawn('/usr/bin/python3', ['-B', 'test/support/whole-hosts.py', `${PROGRAMS}/pvc-api`, 'dist'], {
    stdio: ['pipe', 'pipe', 'inherit'],
  });
  const removed = once(lab, 'exit');
  context.after(() => {
    lab.stdin.end();
    return removed;
  });
  const lines = createInterface(lab.stdout)[Symbol.asyncIterator]();
  const first = await lines.next();
  assert.ok(first.value, 'the hosts did not start');
  const { link, pid, folder, enter }: { link: string; pid: number; folder: string; enter: string[] } = JSON.parse(
    first.value,
  );
  const tab = await Tab.open(context, await launchBeside(pid, folder));
  const ends = (phase: string, versions: RegExp) =>
    eventually(async () => {
      const { stdout } = await run('env', [...enter.map(String), 'pvc', 'cluster', 'upgrade', '--check', '-o', 'json']);
      const { last, nodes = [] }: UpgradePlan = JSON.parse(stdout);
      assert.equal(last?.phase, `UPGRADE_PHASE_${phase}`);
      assert.match(
        nodes
          .map((node) => node.installed)
          .sort()
          .join(),
        versions,
      );
    });
  const OLD = /^(\d+\.[^,]+),\1,\1$/;

  await runSteps(context, tab, {
    async 'all nodes are upgraded, and the page follows'() {
      await tab.load(link.replace('/#', '/cluster/upgrade#'));
      await tab.press('Check for updates');
      await tab.sees(/^99$/, 'td');
      await tab.act(['Start upgrade']);
      await tab.sees('installs packages');
      await ends('OVER', /99,99,99/);
      await tab.sees('99, over', 'dd');
      await tab.check();
    },
    async 'they go back'() {
      await tab.act(['More actions', 'Roll back']);
      await ends('OVER', OLD);
    },
    async 'an upgrade that stops is continued, and cancelled'() {
      lab.stdin.write('\n');
      await lines.next();
      await tab.press('Check for updates');
      await tab.page.locator('td', { hasText: /^100$/ }).nth(2).waitFor();
      await tab.act(['Start upgrade'], { 'Only these nodes': 'hv3' });
      await tab.sees('earlier version is installed again', '.fault');
      await tab.act(['Continue']);
      await tab.sees('installs packages');
      await ends('STOPPED', OLD);
      await tab.act(['More actions', 'Cancel upgrade']);
      await ends('OVER', OLD);
    },
  });
});
