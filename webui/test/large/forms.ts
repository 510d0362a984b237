// Forms in daily use: proposed values, errors at their fields, input that survives, conflicts, and uploads.
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Route } from 'playwright-core';
import { accessActions, revokeToken } from '../../src/actions/access';
import { call } from '../../src/api/call';
import { MIB, nameOf } from '../../src/text/format';
import type { Tab } from '../support/browser';
import { type Cluster, eventually } from '../support/cluster';
import { act, MARKUP, PASSWORD } from '../support/objects';

const DISK = randomBytes(4 * MIB).fill('55aa', 510, 512, 'hex');

export function formSteps(cluster: Cluster, tab: Tab) {
  const { page } = tab;
  const field = (label: string) => page.locator('dialog').getByLabel(label, { exact: true });
  const send = () => page.locator('dialog [type=submit][aria-disabled=false]').press('Enter');
  const spec = async () => (await call('GetVm', { name: 'first' })).spec ?? {};
  const File = join(cluster.folder, 'disk.raw');
  writeFileSync(File, DISK);

  async function isRefusedAt(label: string, text: RegExp) {
    await send();
    await page
      .locator('dialog .field', { has: page.getByLabel(label, { exact: true }) })
      .getByRole('alert')
      .waitFor();
    assert.match(await page.innerText('dialog [role=alert]'), text);
    assert.equal(await field(label).getAttribute('aria-invalid'), 'true');
    assert.ok(await field(label).evaluate((control) => control === document.activeElement));
  }

  async function signInAgain() {
    await tab.fill({ Name: 'ada', Password: PASSWORD });
    await tab.press('Sign in');
    await tab.sees('user/ada', '.bar');
  }

  async function endSession() {
    const { tokens = [] } = await call('ListTokens', {});
    for (const token of tokens.filter(({ user }) => user === 'ada')) await act(revokeToken(nameOf(token)));
    await tab.sees('The session of user/ada has ended');
  }

  /** Lets two pieces through, and holds the others until the returned function is called. */
  async function beginUpload(Name: string) {
    const held: Route[] = [];
    let pieces = 0;
    await page.route(/:upload$/, async (route) => {
      if (Number(route.request().postDataJSON().offset) >= MIB) return void held.push(route);
      // The remaining time needs a second of history.
      if (pieces++) await page.waitForTimeout(1200);
      await route.continue();
    });
    await tab.visit('/images');
    await tab.press('Upload image');
    await tab.fill({ Name, File });
    await send();
    await tab.sees(new RegExp(`Upload of ${Name}.*1 MiB of 4 MiB.* left`), '.transfer');
    await eventually(async () => assert.ok(held.length));
    assert.equal(await page.locator('dialog').count(), 0);
    return () => page.unroute(/:upload$/).then(() => Promise.allSettled(held.map((route) => route.continue())));
  }

  async function hasArrived(name: string) {
    await tab.sees(new RegExp(`${name}.*ready`), 'tr');
    await cluster.typed(`storage volume export ${name} ${File}.${name}`);
    assert.ok(DISK.equals(readFileSync(`${File}.${name}`)));
  }

  return {
    async 'the overview leads to a network, whose proposed values follow the subnet'() {
      await act(accessActions.addUser, { Name: 'ada', Role: 'admin', 'New password': PASSWORD });
      await page.context().clearCookies();
      await tab.load(cluster.origin);
      await signInAgain();
      await tab.sees(/Storage.*Done/, '.step');
      await tab.picture('first-vm');
      await tab.press('Create network');
      await tab.fill({ 'IPv4 subnet': '10.7.0.0/24', Name: 'my lan' });
      assert.equal(await field('DHCP range').inputValue(), '10.7.0.64-10.7.0.254');
      await tab.fill({ 'DNS domain': 'lan.test' });
      await isRefusedAt('Name', /^Name: /);
      await tab.fill({ Name: 'lan', 'IPv4 gateway': '10.8.0.1' });
      await isRefusedAt('IPv4 gateway', /^IPv4 gateway: .*10\.8\.0\.1/);
      await tab.checkAccessibility();
      await tab.picture('refusal');
      await tab.submit({ 'IPv4 gateway': '10.7.0.1' });
      const { managed } = (await call('GetNetwork', { name: '1001' })).spec ?? {};
      assert.deepEqual([managed?.nat, managed?.ipv4?.dhcp?.first], [true, '10.7.0.64']);
    },
    async 'an upload goes on in the background, and through the end of a session'() {
      const release = await beginUpload('system');
      await page.keyboard.type('gv');
      await tab.sees('VMs', 'h1');
      await tab.checkAccessibility();
      await tab.picture('upload');
      await endSession();
      await release();
      await signInAgain();
      await tab.visit('/images');
      await hasArrived('system');
    },
    async 'a first VM gets the image and the network, and its form survives Esc and a sign-in'() {
      await tab.visit('/');
      await tab.press('Create VM');
      await tab.fill({ Name: 'first', Memory: '3', 'Start the VM': '' });
      await tab.sees('That is 3 MiB', 'dialog');
      await tab.sees('give a public SSH key', 'dialog');
      await page.keyboard.press('Escape');
      await tab.press('Create VM');
      assert.equal(await field('Name').inputValue(), 'first');
      await tab.fill({ Tags: 'old' });
      await endSession();
      await tab.sees('Your input in "Create VM" is kept');
      await signInAgain();
      await isRefusedAt('Memory', /^Memory: must be 16 to/);
      await tab.submit({ Memory: '160M' });
      const { nics, disks, tags } = await spec();
      assert.deepEqual([nics?.[0]?.network, disks?.[0]?.volume, tags], ['1001', 'first-root', ['old']]);
      await tab.visit('/vms');
      await tab.press('Create VM');
      assert.equal(await field('Name').inputValue(), '');
      await tab.dismiss();
    },
    async 'a cancelled upload frees its name, and an interrupted one continues'() {
      let release = await beginUpload('gone');
      await tab.press('Cancel: Upload of gone');
      await cluster.lacks('image list', /gone/);
      await release();
      release = await beginUpload('again');
      page.once('dialog', (question) => question.accept());
      await page.reload();
      await release();
      await tab.act(['Upload image'], { Name: 'again', File });
      await hasArrived('again');
    },
    async 'a file that is no image is sent once, and the reason is shown'() {
      let sent = 0;
      page.on('response', (response) => response.url().endsWith(':upload') && response.status() === 409 && sent++);
      writeFileSync(`${File}.txt`, 'no image\n'.repeat(200_000));
      assert.match(String(await tab.answer(['Upload image'], { Name: 'text', File: `${File}.txt` })), /file/);
      assert.ok(sent <= 1, `${sent} refusals`);
    },
    async 'a change by somebody else is shown, and not overwritten'() {
      await tab.visit('/vms/first/settings');
      await tab.press('Edit settings');
      await call('UpdateVm', { name: 'first', addTags: ['backup'], vcpus: 3 });
      await tab.fill({ Tags: 'mine', Priority: '7' });
      await send();
      await tab.sees(/Is now.*backup,old.*Yours.*mine/, '.clash');
      assert.deepEqual((await spec()).tags, ['backup', 'old']);
      assert.equal(await field('vCPUs').inputValue(), '3');
      await tab.checkAccessibility();
      await tab.picture('conflict');
      await tab.submit({ Tags: 'backup,mine' });
      const { tags, vcpus, priority } = await spec();
      assert.deepEqual([tags, vcpus, priority], [['backup', 'mine'], 3, 7]);

      await tab.sees(/^7$/, 'dd');
      await tab.press('More settings');
      await tab.press('Edit as JSON');
      await call('UpdateVm', { name: 'first', vcpus: 1, priority: 8 });
      await tab.fill({ Spec: (await field('Spec').inputValue()).replace('"priority": 7', '"priority": 9') });
      await send();
      await tab.sees(/priority is now8Yours9/, '.clash');
      await tab.submit();
      assert.deepEqual([(await spec()).vcpus, (await spec()).priority], [1, 9]);
    },
    async 'a request is given up with its dialog'() {
      await page.route(/vms\/first$/, (route) => (route.request().method() === 'PATCH' ? undefined : route.continue()));
      await tab.press('Edit description');
      await tab.fill({ Description: `The mail server.\n${MARKUP}` });
      await Promise.all([page.waitForRequest((request) => request.method() === 'PATCH'), send()]);
      await page.keyboard.press('Escape');
      await page.keyboard.press('Escape');
      await Promise.all([page.waitForEvent('requestfailed', (request) => request.method() === 'PATCH'), tab.dismiss()]);
      await page.unroute(/vms\/first$/);
      assert.equal((await spec()).meta?.description, undefined);
      await tab.act(['Edit description']);
      await tab.sees(MARKUP, '.prose');
      await tab.check();
    },
  };
}
