// The interface behind nginx over HTTP/1.1, as documented and with mistakes, and single sign-on through it.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { accessActions } from '../../src/actions/access';
import { call, finish } from '../../src/api/call';
import { MIB } from '../../src/text/format';
import { runSteps, Tab } from '../support/browser';
import { launch, PLAIN_HOST } from '../support/chromium';
import { eventually, run, startCluster } from '../support/cluster';
import { addAgent, startGuest } from '../support/guests';
import { freePort, makeCertificate, startNginx } from '../support/nginx';
import { act, PASSWORD } from '../support/objects';

const SECRET = 'a secret: 100% "odd" + planted';

test('behind nginx', async (context) => {
  const cluster = await startCluster(context, '--hosts', '1');
  const { ca, ...ports } = await startNginx(context, cluster);
  const origin = `https://127.0.0.1:${ports.documented}`;
  const machine = await cluster.machine();
  const issuer = `${machine}:${await freePort(machine)}`;
  const folder = join(cluster.folder, 'provider');
  await makeCertificate(folder, machine);
  const provider = spawn(process.execPath, ['test/support/provider.mjs', ...issuer.split(':'), folder, `${origin}/`]);
  const stop = () => void provider.kill();
  process.on('exit', stop);
  context.after(stop);
  await once(provider.stdout, 'data');
  const browser = await launch(cluster, issuer, ...Object.values(ports).map((port) => `127.0.0.1:${port}`));
  const tab = await Tab.open(context, browser);
  const { page } = tab;

  async function signIn(url: string) {
    await page.context().clearCookies();
    await tab.load(url);
    await tab.fill({ Name: 'ada', Password: PASSWORD });
    await tab.press('Sign in');
  }

  async function signInAtProvider(login?: string) {
    await page.context().clearCookies();
    await tab.load(`${origin}/vms?q=web`);
    await tab.press(`Sign in at ${issuer}`);
    if (!login) return page.getByRole('link', { name: 'Cancel' }).click();
    await page.fill('[name=login]', login);
    await page.fill('[name=password]', 'any');
    await tab.press('Sign-in');
    await tab.press('Continue');
  }

  await runSteps(context, tab, {
    async 'a password signs in, and the screen and the console connect'() {
      await act(accessActions.addUser, { Name: 'ada', Role: 'admin', 'New password': PASSWORD });
      await cluster.typed('network add 1001 --description lan --domain lan.test --subnet 10.1.0.0/24');
      await startGuest(
        cluster,
        'web1',
        '--memory 192M --nic network=lan',
        `pvc.ip=10.1.0.77/24 ${await addAgent(cluster)}`,
      );
      await signIn(`${origin}/vms/web1?view=screen`);
      await tab.sees(/connected$/, '.console footer');
      await tab.press('Serial');
      await tab.sees('heartbeat 2', '.console');
      await tab.press('Connect to type');
      await page.keyboard.type('echo is-$((6*7))\n');
      await tab.sees('is-42', '.xterm-rows');
      assert.equal(await page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol"), 'http/1.1');
    },
    async 'ten tabs with logs stay live, and a change in one reaches all'() {
      const others = [];
      for (let number = 2; number <= 10; number++) {
        const other = await page.context().newPage();
        await other.goto(`${origin}/vms/web1?view=log`);
        await other.locator('.console', { hasText: 'heartbeat' }).waitFor();
        assert.equal(await other.evaluate('document.hidden'), false);
        others.push(other);
      }
      await tab.act(['More actions', 'Change tags'], { 'Add tags': 'everywhere' });
      for (const other of others) await other.locator('.tag', { hasText: 'everywhere' }).waitFor();
      for (const other of others) await other.close();
    },
    async 'large files pass, from the page and in one request'() {
      const [File, disk] = [join(cluster.folder, 'disk.raw'), randomBytes(16 * MIB).fill('55aa', 510, 512, 'hex')];
      writeFileSync(File, disk);
      await tab.visit('/images');
      await tab.act(['Upload image'], { Name: 'system', File });
      await tab.sees(/system.*ready/, 'tr');
      const task = await call('CreateVolume', { name: 'data', spec: { import: {} } });
      const curl = ['-fsS', '--noproxy', '*', '--cacert', ca, '--oauth2-bearer', cluster.token];
      const content = `${origin}/api/v1/volumes/data/content`;
      await run('curl', [...curl, '-T', File, content]);
      await finish(task);
      await run('curl', [
        ...curl,
        '--interface',
        '127.0.0.9',
        '-H',
        'Accept: application/octet-stream',
        '-o',
        `${File}.back`,
        content,
      ]);
      assert.ok(disk.equals(readFileSync(`${File}.back`)));
      await tab.visit('/cluster/audit?kind=access');
      await tab.sees(/download volume\/data.*127\.0\.0\.9/, 'tr');
    },
    async "the list has the address that only the guest's agent knows"() {
      await eventually(async () => assert.ok((await call('ListGuestAddresses', {})).vms?.length));
      await tab.visit('/vms?q=10.1.0.77');
      await tab.sees(/web1.*10\.1\.0\.77/, 'tr');
    },
    async 'behind a wrong proxy, the pages work and say why consoles do not'() {
      for (const [port, reason] of [
        [ports.withoutPort, 'Host header, with its port'],
        [ports.withoutUpgrade, 'Upgrade and Connection'],
      ] as const) {
        await signIn(`https://127.0.0.1:${port}/vms/web1?view=screen`);
        await tab.sees(reason, '.notice');
        await tab.sees(reason, '.console');
        await tab.picture('wrong-proxy');
        await tab.press('Log');
        await tab.sees('heartbeat', '.console');
        await call('UpdateVm', { name: 'web1', addTags: [`at${port}`] });
        await tab.sees(`at${port}`, '.tag');
      }
    },
    async 'over plain HTTP, no password is sent, and the page says why'() {
      let posts = 0;
      page.on('request', (request) => request.url().includes(PLAIN_HOST) && request.method() === 'POST' && posts++);
      await signIn(`http://${PLAIN_HOST}:${ports.plain}/`);
      await tab.sees('plain HTTP', '[role=alert]');
      assert.equal(posts, 0);
    },
    async 'a provider is set by the form'() {
      await signIn(`${origin}/cluster/single-sign-on`);
      await tab.press('Set provider');
      await page.getByText('More options').click();
      await tab.submit({
        Issuer: `https://${issuer}`,
        'Client ID': 'pvc',
        'Client secret': SECRET,
        'Group roles': 'cn=admins,ou=Grüppen=admin',
        'Private CA': readFileSync(`${folder}/ca.pem`, 'utf8'),
      });
      await tab.act(['Edit provider'], { 'Group roles': 'cn=admins,ou=Grüppen=admin\ncn=devs,ou=Grüppen = operator' });
      await tab.sees('cn=devs,ou=Grüppen: operator');
      await tab.checkAccessibility();
    },
    async 'its refusals are shown'() {
      await signInAtProvider();
      await tab.sees('The provider has refused', '[role=alert]');
      await signInAtProvider('eve-guests');
      await tab.sees('cn=guests', '[role=alert]');
      await tab.picture('sign-in');
      await tab.load(`${origin}/?code=made&state=up`);
      await tab.sees('not started in this tab', '[role=alert]');
    },
    async 'its user arrives at the page that was asked for, until the provider is removed'() {
      await signInAtProvider('ada-admins');
      await tab.sees('oidc/ada-admins@example.org', '.bar');
      assert.equal(page.url(), `${origin}/vms?q=web`);
      await tab.visit('/cluster/single-sign-on');
      await tab.act(['Remove']);
      await tab.sees('The session of oidc/ada-admins@example.org has ended');
      await tab.check();
    },
  });
});
