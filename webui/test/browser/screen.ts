// A VM's screen, checked by what its guest reads from the keyboard.

import assert from 'node:assert/strict';
import { call } from '../../src/api/call';
import { DESKTOP, PHONE, type Tab } from '../support/browser';
import { type Cluster, eventually } from '../support/cluster';
import { startGuest } from '../support/guests';

const ALL_KEYS = String.fromCharCode(...Array.from({ length: 95 }, (_, index) => 32 + index));

export const hasKeys = (tab: Tab) => tab.page.locator('.guest .keys:focus').waitFor({ state: 'attached' });

export function screenSteps(cluster: Cluster, tab: Tab) {
  const { page } = tab;
  const connected = () => tab.sees(/connected$/, '.console footer');
  const arrives = (line: string) =>
    eventually(async () => {
      const log = await cluster.pvc('vm', 'log', 'desk', '--lines', '1000');
      assert.ok(log.includes(`got:${line}:`), `${line} is not in:\n${log.match(/got:.*/g)?.join('\n')}`);
    });

  /** Begins at the log, so that `work` types while its connection is still being made. */
  async function withoutWaiting(line: string, work: () => Promise<void>) {
    await tab.press('Log');
    await work();
    await arrives(line);
  }

  return {
    async 'a guest gets an address from the proposed network, and a port is forwarded to it'() {
      await startGuest(cluster, 'desk', '--memory 160M --nic network=lan');
      await tab.visit('/vms/desk');
      await tab.sees(/^10\.7\.0\.\d+$/, 'dd');
      await tab.act(['Forward a port']);
      await tab.sees(/:2222 to port 22$/, 'dd');
    },
    async 'the serial console keeps what is typed while it connects'() {
      await tab.sees('heartbeat 2', '.console');
      await withoutWaiting('42', async () => {
        await tab.press('Serial');
        await tab.press('Connect to type');
        await page.keyboard.type('\necho got:$((6*7)):\n');
      });
      // The guest then repeats each line from its keyboard, and survives Ctrl+Alt+Del.
      await page.keyboard.type(
        'echo 0 >/proc/sys/kernel/ctrl-alt-del; while IFS= read -r l; do echo "got:$l:"; done </dev/tty1 &\n',
      );
      await page.keyboard.type('echo got:$((7*7)):\n');
      await arrives('49');
    },
    async 'the screen has the keys at once, after its menu, and after a paste'() {
      await withoutWaiting('login', async () => {
        await tab.button('Screen').click();
        await page.keyboard.type('login\n');
      });
      assert.match(page.url(), /\/vms\/desk/);
      await page.keyboard.type('a');
      await tab.press('Keys');
      await tab.picture('keys');
      await tab.press('Tab');
      await page.keyboard.type('b\n');
      await arrives('a\tb');
      await tab.press('Paste');
      await tab.fill({ Text: 'käse' });
      await tab.press('Type it');
      await tab.sees('no key for "ä"', 'dialog [role=alert]');
      await tab.checkAccessibility();
      await tab.fill({ Text: `${ALL_KEYS}\n` });
      await tab.press('Type it');
      await hasKeys(tab);
      await page.keyboard.type('after\n');
      await arrives(ALL_KEYS);
      await arrives('after');
    },
    async 'an on-screen keyboard types, and no key stays down when the screen is left'() {
      await page.keyboard.press('Control+]');
      await page.locator('button:focus', { hasText: 'Type here' }).press('Enter');
      const devtools = await page.context().newCDPSession(page);
      await devtools.send('Input.imeSetComposition', { text: 'Helo', selectionStart: 4, selectionEnd: 4 });
      await page.keyboard.insertText('Hello!');
      await page.keyboard.press('Enter');
      await arrives('Hello!');
      await page.setViewportSize(PHONE);
      await devtools.send('Emulation.setTouchEmulationEnabled', { enabled: true });
      await page.waitForFunction(() => matchMedia('(pointer: coarse)').matches);
      await tab.press('Type here');
      // As on iOS, these keys come without Shift.
      for (const key of ['O', 'k', 'x', 'Backspace', '?', 'Enter']) await page.keyboard.press(key);
      await arrives('Ok?');
      await tab.check();
      await devtools.send('Emulation.setTouchEmulationEnabled', { enabled: false });
      await page.setViewportSize(DESKTOP);
      await tab.checkAccessibility();
    },
    async 'it opens in its own window'() {
      const [window] = await Promise.all([page.waitForEvent('popup'), tab.press('Own window')]);
      await window.getByText('connected', { exact: true }).waitFor();
      await window.keyboard.type('window\n');
      await arrives('window');
      assert.equal(await window.locator('nav').count(), 0);
      await window.close();
    },
    async 'the guest keeps the keys after Ctrl+Alt+Del and a restart, which applies pending settings'() {
      await tab.press('Send Ctrl+Alt+Del');
      await hasKeys(tab);
      await call('UpdateVm', { name: 'desk', memoryMib: '192' });
      await page.getByRole('link', { name: /needs a restart.*Memory/ }).click();
      await tab.sees(/Memory160 MiB192 MiB/, 'tr');
      await tab.picture('pending');
      await tab.visit('/vms/desk?view=screen');
      await connected();
      await tab.act(['Restart']);
      await hasKeys(tab);
      await cluster.shows('task list', /vm\.restart.*succeeded/);
      await connected();
      await hasKeys(tab);
      await page.getByRole('link', { name: /needs a restart/ }).waitFor({ state: 'detached' });
      await page.keyboard.press('Control+]');
    },
  };
}
