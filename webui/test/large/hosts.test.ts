// What admins do with hosts and certificates, by the forms. `pvc` checks the effects.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { SIGNING_REQUEST } from '../../src/actions/access';
import type { Authority, ClusterStatus, Node } from '../../src/api/schema';
import { runSteps, signedIn } from '../support/browser';
import { eventually, run } from '../support/cluster';
import { askToJoin } from '../support/new-host';

/** Enough for a coordinator to open the enrollment. No server can boot from it. */
const EMPTY_IMAGE = `mkdir -p /var/lib/pvc/new-hosts/boot && cat >/var/lib/pvc/new-hosts/image.toml <<END
release = "bookworm"
pvcd = "0.1.0"
created = "2026-01-01T00:00:00Z"
disk-bytes = 0
seed-offset = 0
seed-bytes = 0
END`;

test('hosts and certificates', async (context) => {
  const { cluster, tab, page } = await signedIn(context, '--hosts', '5');
  const status = () => cluster.json<ClusterStatus>('cluster status');
  const member = async (node: string) => (await status()).members?.find((one) => one.node === node);
  const address = (await cluster.json<Node>('node info hv1')).status?.address ?? '';
  const subnet = address.split('.').slice(0, 3).join('.');

  await runSteps(context, tab, {
    async 'a signed certificate works until it is revoked'() {
      const cwd = join(cluster.folder, 'alice');
      mkdirSync(cwd);
      const { stdout: request } = await run('sh', ['-c', SIGNING_REQUEST], { cwd });
      await tab.visit('/cluster/certificates');
      for (const revoke of ['Revoke', 'Revoke all for this identity']) {
        const [own = '', root = ''] = await tab.answer(['Sign certificate'], {
          Name: 'alice',
          'Valid for': '2d',
          'Signing request': request,
        });
        assert.match(own, /BEGIN CERTIFICATE/);
        writeFileSync(join(cwd, 'node.pem'), own);
        writeFileSync(join(cwd, 'ca.pem'), root);
        await cluster.typed(`connection add alice -a ${address} --credentials ${cwd}`);
        await cluster.shows('-c alice cluster whoami', /admin\/alice/);
        await page
          .locator('tr', { hasText: /alice.*valid/ })
          .getByRole('button')
          .click();
        await tab.act([revoke]);
        await eventually(() => assert.rejects(cluster.typed('-c alice vm list'), /revoked/));
      }
    },
    async 'the CA gets a new root, and the interface still works'() {
      const authority = () => cluster.json<Authority>('cluster ca status');
      const before = await authority();
      await cluster.typed(`certificate create bob --out ${cluster.folder}/bob`);
      await tab.act(['Rotate the root CA']);
      await tab.sees(/^2 of 3/, 'dd');
      await cluster.typed('certificate renew');
      await tab.sees(/^admin\/bob$/, 'dd');
      await tab.act(['Remove the old root CA']);
      const { root = '' } = await authority();
      assert.notEqual(root, before.root);
      await tab.sees(root, 'dd');
      await tab.button('Rotate the root CA').waitFor();
    },
    async 'leader, primary and voters change'() {
      await tab.visit('/cluster');
      const next = (await status()).leader === 'hv1' ? 'hv2' : 'hv1';
      await tab.press(`Actions for ${next}`);
      await tab.press('Make leader');
      await eventually(async () => assert.equal((await status()).leader, next));
      const primary = (await status()).primary?.node === 'hv1' ? 'hv2' : 'hv1';
      await tab.act([`Actions for ${primary}`, 'Make primary']);
      await eventually(async () => assert.equal((await status()).primary?.node, primary));
      for (const role of ['standby', 'voter']) {
        await tab.act(['Actions for hv3', `Make ${role}`]);
        await eventually(async () => assert.equal(Boolean((await member('hv3'))?.voter), role === 'voter'));
        await tab.sees(new RegExp(`hv3.*${role}`), 'tr');
      }
    },
    async 'an upgrade is refused on hosts without systemd'() {
      await tab.visit('/cluster/upgrade');
      await tab.press('Check for updates');
      await tab.sees(/hv5.*not started by systemd/, 'tr');
      assert.match(String(await tab.answer(['Start upgrade'])), /systemd/);
      for (const button of ['Continue', 'Roll back', 'Cancel upgrade'])
        assert.match(String(await tab.answer(['More actions', button])), /no upgrade/);
      await cluster.lacks('task list', /upgrade/);
    },
    async 'the enrollment opens, accepts a server, and closes'() {
      const range = { 'First address': `${subnet}.50`, 'Last address': `${subnet}.59`, 'Open for': '10m' };
      await tab.visit('/cluster/new-hosts');
      assert.match(String(await tab.answer(['Open enrollment'], range)), /pvc-bootstrap image/);
      await cluster.local('exec', 'hv1', '--', 'sh', '-c', EMPTY_IMAGE);
      await eventually(async () => assert.ok((await cluster.json<Node>('node info hv1')).status?.newHostImage));
      await tab.act(['Open enrollment'], range);
      await cluster.shows('node enroll --show', /\.50/);
      await tab.sees('hv1', 'dd');
      const leader = await member((await status()).leader ?? '');
      await askToJoin(leader?.address ?? '', await cluster.local('exec', 'hv1', 'cat', '/etc/pvc/ca.pem'));
      await page
        .locator('tr', { hasText: /waiting.*8 CPUs, 16 GiB.*sda 32 GiB/ })
        .getByRole('button')
        .click();
      await tab.act(['Accept'], { 'Node name': 'hv7', 'System disk': 'sda' });
      await cluster.shows('node pending', /hv7/);
      await tab.act(['Accept in advance'], { 'MAC address': '52:54:00:12:34:56', 'Node name': 'hv9' });
      await cluster.shows('node pending', /hv9/);
      await tab.act(['Actions for 52-54-00-12-34-56', 'Forget']);
      await cluster.lacks('node pending', /hv9/);
      await tab.act(['Close enrollment']);
      await cluster.shows('node enroll --show', /closed/);
      await tab.sees('The enrollment is closed');
      await tab.answer(['Create join token'], { 'Only for this node': 'hv8' });
      await cluster.shows('token list -o json', /hv8/);
    },
    async 'a BMC is set, and switches its host'() {
      for (const host of [4, 5]) {
        await tab.visit(`/nodes/hv${host}`);
        const Password = readFileSync(join(cluster.state, `bmcs/hv${host}/password`), 'utf8').trim();
        await tab.act(['Set BMC'], { Address: `${subnet}.10${host}`, User: 'ADMIN', Password });
        await tab.press('Check BMC');
        await tab.sees('Power: on', 'dialog');
        await page.keyboard.press('Escape');
      }
      await tab.act(['Start maintenance']);
      await cluster.shows('task list', /flush.*succeeded/);
      await tab.act(['More actions', 'Power off']);
      await cluster.shows('node power hv5 status', /\boff\b/);
      await tab.sees('unreachable', '.heading');
      await tab.press('More actions');
      await tab.press('Power on');
      await tab.sees('Power: on', 'dialog');
      await page.keyboard.press('Escape');
      await eventually(async () => assert.equal((await status()).nodesReachable, 5));
      await tab.act(['Make ready']);
      await cluster.lacks('node list', /maintenance/);
    },
    async 'the storm brake holds until it is released'() {
      await Promise.all(['hv4', 'hv5'].map((host) => cluster.local('cut', host)));
      await tab.visit('/');
      await tab.sees('hv4, hv5 became unreachable together');
      for (const host of ['hv4', 'hv5']) await tab.sees(`${host} is unreachable`, 'h1');
      await cluster.shows('node power hv4 status', /\bon\b/);
      await tab.act(['Fence these nodes']);
      await cluster.shows('node list', /hv4.*fenced.*\n.*hv5.*fenced/);
    },
    async 'a node is removed, and a coordinator becomes a hypervisor'() {
      await tab.visit('/nodes/hv5');
      await tab.act(['More actions', 'Remove']);
      await tab.sees('Nodes', 'h1');
      await cluster.lacks('node list', /hv5/);
      await tab.visit('/cluster');
      await tab.act(['Actions for hv3', 'Make hypervisor']);
      await eventually(async () => assert.equal(await member('hv3'), undefined));
      await tab.check();
    },
  });
});
