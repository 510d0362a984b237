// Ceph from its founding to the replacement of a disk, all by the forms. `pvc` checks the effects.
import assert from 'node:assert/strict';
import { resolve } from 'node:path';
import { test } from 'node:test';
import type { Node, Storage, Volume } from '../../src/api/schema';
import { runSteps, signedIn } from '../support/browser';
import { eventually } from '../support/cluster';

const CEPH = ['ceph', '-c', '/var/lib/pvc/ceph/ceph.conf', '-k', '/var/lib/pvc/ceph/admin.keyring'];
const BACKUP = resolve('../import/tests/it/python-pvc.json');

test('Ceph', async (context) => {
  const { cluster, tab, page } = await signedIn(context);
  const storage = () => cluster.json<Storage>('storage status');
  const rbd = (...words: string[]) => cluster.local('exec', 'hv1', '--', 'rbd', ...CEPH.slice(1), ...words);
  const osdsAre = (expected: string) =>
    eventually(async () => {
      const { osds = [] } = await storage();
      assert.equal(
        osds
          .map((osd) => `${osd.id ?? 0}${osd.takesData ? '' : ' out'}`)
          .sort()
          .join(),
        expected,
      );
    });
  async function newDisk(host: string, name: string) {
    const path = `/var/lib/pvc/${name}.img`;
    await cluster.local('exec', host, '--', 'truncate', '--size=6G', path);
    return path;
  }

  await runSteps(context, tab, {
    async 'it is set up, and gets disks'() {
      await tab.visit('/storage/ceph');
      await tab.act(['Set up Ceph']);
      await eventually(async () => assert.equal((await storage()).ceph?.monitors?.length, 3));
      assert.match(
        String(await tab.answer(['Add OSD'], { Node: 'hv1', Device: '/var/lib/pvc/none.img' })),
        /none\.img/,
      );
      for (const Node of ['hv1', 'hv2', 'hv3'])
        await tab.act(['Add OSD'], { Node, Device: await newDisk(Node, 'first') });
      await osdsAre('0,1,2');
      await tab.sees(/osd\.0.*up, in.*hv1.*of 6 GiB/, 'tr');
    },
    async 'a pool is added and changed'() {
      await tab.visit('/storage');
      await tab.act(['Add Ceph pool'], { Name: 'vms', Quota: '1G' });
      const pool = async () => (await storage()).pools?.find((one) => one.name === 'vms');
      await eventually(async () => assert.equal(Number((await pool())?.quotaBytes), 2 ** 30));
      await tab.sees(/vms.*of 1 GiB.*3 replicas/, 'tr');
      await tab.act(['Actions for vms', 'Edit pool'], { Quota: '' });
      await eventually(async () => assert.equal(Number((await pool())?.quotaBytes ?? 0), 0));
    },
    async 'a volume moves into it'() {
      await cluster.typed('storage volume add data 8M --pool shared');
      await tab.visit('/volumes/data');
      await tab.act(['More actions', 'Move to pool'], { 'Storage pool': 'vms' });
      await tab.sees(/^vms$/, 'dd');
      assert.equal((await cluster.json<Volume>('storage volume info data')).spec?.pool, 'vms');
    },
    async 'an image is adopted and released'() {
      await rbd('create', '--size=4M', 'vms/Old_1');
      await tab.visit('/storage');
      await tab.act(['More actions', 'Adopt RBD image'], { 'Storage pool': 'vms', Image: 'Old_1' });
      await cluster.shows('storage volume info old-1', /4 ?M/);
      await cluster.shows('task list', /volume\.adopt.*succeeded/);
      await tab.visit('/volumes/old-1');
      await tab.act(['More actions', 'Release']);
      await eventually(async () => assert.match(await rbd('ls', 'vms'), /Old_1/));
      await rbd('rm', 'vms/Old_1');
    },
    async 'a VM of a Python PVC is imported after its plan'() {
      await rbd('create', '--size=4M', 'vms/wiki_sda');
      await tab.visit('/vms');
      await tab.begin(['More actions', 'Import Python PVC'], { Backup: BACKUP, 'Only these VMs': 'wiki' });
      await tab.sees(/kept +sda: vms\/wiki_sda becomes volume wiki-root/, 'pre');
      await tab.picture('cluster-import');
      await tab.submit();
      await cluster.shows('storage volume info wiki-root', /vms\/wiki_sda/);
      await cluster.typed('vm remove wiki');
    },
    async 'a flag is set, shown and cleared'() {
      const flags = () => cluster.local('exec', 'hv1', '--', ...CEPH, 'osd', 'dump');
      await tab.visit('/storage/ceph');
      await tab.act(['Set OSD flag'], { Flag: 'noscrub' });
      assert.match(await flags(), /noscrub/);
      await tab.sees('noscrub');
      await tab.check();
      await tab.checkAccessibility();
      await tab.act(['Clear OSD flag'], { Flag: 'noscrub' });
      assert.doesNotMatch(await flags(), /noscrub/);
    },
    async 'a disk that data needs is not removed, and a file has no light'() {
      assert.match(String(await tab.answer(['Actions for osd.0', 'Remove'])), /osd-expendable/);
      await tab.press('Actions for osd.0');
      await tab.press('Turn locate LED on');
      await tab.sees(/led|light/, 'dialog [role=alert]');
      await page.keyboard.press('Escape');
    },
    async 'a disk is replaced, but not by itself'() {
      const replace = ['Actions for osd.0', 'Replace'];
      await tab.act(replace, { 'New device': '/var/lib/pvc/first.img' });
      await tab.sees('its own disk', '[role=alert]');
      await tab.press('Dismiss');
      await osdsAre('0,1,2');
      await tab.act(replace, { 'New device': await newDisk('hv1', 'second') });
      await osdsAre('1,2,3');
    },
    async 'a disk is marked out and in, and removed'() {
      await tab.act(['Add OSD'], { Node: 'hv2', Device: await newDisk('hv2', 'second') });
      for (const mark of ['out', 'in', 'out']) {
        await tab.sees(mark === 'in' ? /osd\.0.*up, out/ : /osd\.0.*up, in.*hv2/, 'tr');
        await tab.act(['Actions for osd.0', `Mark ${mark}`]);
        await osdsAre(mark === 'in' ? '0,1,2,3' : '0 out,1,2,3');
      }
      await eventually(() => cluster.local('exec', 'hv1', '--', ...CEPH, 'osd', 'safe-to-destroy', '0'));
      await tab.act(['Actions for osd.0', 'Remove']);
      await osdsAre('1,2,3');
    },
    async 'the pool is removed when it is empty'() {
      await tab.visit('/storage');
      assert.match(String(await tab.answer(['Actions for vms', 'Remove'])), /volume/);
      await cluster.typed('storage volume remove data');
      await tab.act(['Actions for vms', 'Remove']);
      await cluster.lacks('storage pool list', /vms/);
    },
    async 'a dead host shows'() {
      await tab.visit('/storage/ceph');
      await cluster.local('power', 'hv3', 'off');
      await tab.sees(/osd\.2.*down/, 'tr');
      await tab.check();
    },
  });
});

/** A Ceph cluster of only one monitor, at the address $1. Prints the key of its user. */
const SITE = `set -e
mkdir /var/lib/pvc/site && cd /var/lib/pvc/site
printf '%s\\n' [global] fsid=$(cat /proc/sys/kernel/random/uuid) mon_host=$1 mon_data=$PWD/mon keyring=$PWD/keys run_dir=$PWD \\
  log_to_file=false mon_cluster_log_to_file=false >ceph.conf
{
  ceph-authtool -C keys -g -n mon. --cap mon 'allow *'
  ceph-authtool keys -g -n client.pvc --cap mon 'allow *' --cap osd 'allow *'
  ceph-mon -c ceph.conf -i a --mkfs
  ceph-mon -c ceph.conf -i a
  ceph -c ceph.conf --id pvc mon enable-msgr2
} >log 2>&1
ceph-authtool keys -p -n client.pvc`;

test("the site's own Ceph is connected and disconnected", async (context) => {
  const { cluster, tab } = await signedIn(context, '--hosts', '1');
  const Monitors = (await cluster.json<Node>('node info hv1')).status?.address?.split(':')[0] ?? '';
  const Key = await cluster.local('exec', 'hv1', '--', 'sh', '-c', SITE, 'sh', Monitors);
  await tab.visit('/storage/ceph');
  await tab.act(['Connect existing Ceph'], { Monitors, Key });
  await tab.sees((await cluster.json<Storage>('storage status')).ceph?.fsid || assert.fail('no Ceph'), 'dd');
  await tab.act(['Disconnect Ceph']);
  await cluster.lacks('storage status -o json', /fsid/);
});
