// The guest agent, and the answers of "Can they talk?" and "Make room" compared with what really happens.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { call } from '../../src/api/call';
import type { ClusterStatus, Node } from '../../src/api/schema';
import { runSteps, signedIn } from '../support/browser';
import { eventually } from '../support/cluster';
import { addAgent, startGuest } from '../support/guests';

const KEY = 'ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA ada@desk';
const ADDRESSES: Record<string, string> = { app: '10.1.0.10', cache: '10.1.0.11', db: '10.2.0.10', vault: '10.3.0.10' };
/** An address of the local cluster's router. */
const OUTSIDE = '198.51.100.1';

test('running guests', async (context) => {
  const { cluster, tab, page } = await signedIn(context);
  const { status } = await cluster.json<Node>('node info hv1');
  const coordinator = status?.address?.split(':')[0] ?? '';

  /** Tries it from a VM, whose shell the primary reaches. */
  async function reaches(from: string, to: string, port: string): Promise<boolean> {
    const { primary } = await cluster.json<ClusterStatus>('cluster status');
    const probe = port === 'ping' ? `ping -c1 -W2 ${to}` : `nc -w2 ${to} ${port} -e true`;
    const script = `exec 3<>/dev/tcp/${ADDRESSES[from]}/23; echo '${probe}; echo result $?; exit' >&3; cat <&3`;
    const said = await cluster.local('exec', primary?.node ?? '', '--', 'timeout', '20', 'bash', '-c', script);
    assert.match(said, /result \d/);
    return said.includes('result 0');
  }

  async function agree(To: string, Port: string, expected: RegExp, From = 'app') {
    await tab.fill({ From, To, Port });
    await tab.sees(expected, '.reach p');
    await eventually(async () =>
      assert.equal(await reaches(From, ADDRESSES[To] ?? To, Port), expected.source.startsWith('Yes'), `${To} ${Port}`),
    );
  }

  await runSteps(context, tab, {
    async 'guests start in three networks'() {
      await cluster.typed(
        'network add 1001 --description front --domain front.test --subnet 10.1.0.0/24 --gateway 10.1.0.1 --nat',
      );
      await cluster.typed(
        'network add 1002 --description back --domain back.test --subnet 10.2.0.0/24 --gateway 10.2.0.1',
      );
      const managed = {
        domain: 'own.test',
        management: true,
        nat: true,
        ipv4: { subnet: '10.3.0.0/24', gateway: '10.3.0.1' },
      };
      await call('CreateNetwork', { vni: 1003, spec: { description: 'own', managed } });
      const agent = await addAgent(cluster);
      for (const [name, ip] of Object.entries(ADDRESSES)) {
        const words = `pvc.ip=${ip}/24 pvc.gw=${ip.slice(0, -1)} pvc.shell=23 pvc.echo=7 ${name === 'app' ? agent : ''}`;
        await startGuest(
          cluster,
          name,
          `--memory 192M --nic network=100${ip.split('.')[1]},address=${ip}${name === 'vault' ? ' --admin-only' : ''}`,
          words,
        );
      }
      await cluster.shows('vm log app', /heartbeat 3/);
    },
    async 'the guest agent is asked'() {
      await eventually(() => call('GetVmGuest', { name: 'app' }));
      await tab.visit('/vms/app/settings');
      await tab.press('Show guest information');
      await tab.sees('eth0: 10.1.0.10', 'dialog');
      await page.keyboard.press('Escape');
      assert.deepEqual(await tab.answer(['Change SSH keys'], { User: 'root', 'Add keys': KEY }), [KEY]);
      await cluster.shows('vm ssh-keys app root', /ada@desk/);
      assert.deepEqual(await tab.answer(['Change SSH keys'], { User: 'root', 'Remove keys': KEY }), [
        'The user has no keys.',
      ]);
      await tab.act(['Set a guest password'], { User: 'root', Password: 'two words' });
      await cluster.shows('vm log app', /chpasswd root:two words/);
      await tab.visit('/vms/db/settings');
      await tab.press('Show guest information');
      await tab.sees('qemu-guest-agent', 'dialog [role=alert]');
      await page.keyboard.press('Escape');
    },
    async '"Can they talk?" says what packets do'() {
      await tab.visit('/networks');
      await agree('db', '7', /Yes.*No inbound rule/);
      await agree(OUTSIDE, 'ping', /Yes.*Outside/);
      await agree('10.1.0.1', 'ping', /Yes.*gateway/);
      await agree('10.2.0.1', 'ping', /No\..*own gateway/);
      await agree(coordinator, 'ping', /No\..*own gateway/);
      await agree(coordinator, '7741', /No\..*own gateway/);
      for (const host of ['11', '12']) await agree(coordinator.replace(/\d+$/, host), '7741', /Yes.*API/, 'vault');
      for (const to of ['db', OUTSIDE, coordinator]) await agree(to, 'ping', /No\..*management/, 'vault');
      await agree('vault', '7', /Yes.*inbound rule of network own/);
      await cluster.typed('network acl add back closed --in --drop --order 100');
      await cluster.typed(
        'network acl add back web --in --accept --protocol tcp --port 70-90 --from 10.1.0.8/30 --order 20',
      );
      await agree('db', '80', /Yes.*rule web/);
      await agree('db', '7', /No\..*closed of network back drops/);
      await agree('db', 'ping', /No\..*closed/);
      const address = coordinator.replace(/\d+$/, '60');
      await cluster.typed(`network forward add back site --port 8080 --address ${address} --to 10.2.0.10:80`);
      await agree(address, '8080', /Yes.*forwarded.*port 80.*rule web/);
      await agree(address, 'ping', /No\./);
      await cluster.typed('network acl add front quiet --out --reject');
      await agree('db', '80', /No\..*quiet of network front rejects/);
      await agree(OUTSIDE, 'ping', /No\..*quiet/);
      await agree('cache', '7', /Yes.*Both are in network front/);
      await tab.checkAccessibility();
    },
    // These VMs have no system, so they use almost none of their memory.
    async '"Make room" lets a waiting VM start'() {
      await cluster.typed('vm stop app cache db vault');
      const usable = Number(status?.memoryMib) - 512;
      // The sizes below include QEMU's overhead.
      const guest = (mib: number) => mib - 64 - Math.floor((mib - 64) / 257);
      const create = (name: string, mib: number, more: string) =>
        cluster.typed(`vm create ${name} --vcpus 1 --memory ${guest(mib)} --start ${more}`);
      await create('pinned', 128, '--node-limit hv1');
      await create('small', 256, '--home hv2');
      await create('large', usable - 64, '--home hv3');
      await tab.visit('/');
      await tab.sees(/hv3.*64 MiB/, '.host');
      await cluster.local('power', 'hv3', 'off');
      await cluster.shows('node info hv3 -o json', /REACHABILITY_UNREACHABLE/);
      await cluster.typed('node fence hv3 --confirm-off');
      await tab.press('Make room');
      await tab.sees(/hv2 lacks 192 MiB.*small \(192 MiB\) migrates from hv2 to hv1/, 'dialog');
      await tab.checkAccessibility();
      await tab.submit();
      await cluster.shows('vm list', /large.*running.*hv2/);
      await cluster.typed(`vm define huge --vcpus 1 --memory ${guest(usable)}`);
      await tab.visit('/vms/huge');
      await tab.press('More actions');
      await tab.press('Make room');
      await tab.sees('hv1 lacks 384 MiB, and no live migrations', 'dialog');
      await page.keyboard.press('Escape');
    },
    async 'admin-only objects are marked, and grey for an operator'() {
      await tab.visit('/vms');
      await tab.press('Create VM');
      await page.getByText('More options').click();
      await tab.submit({
        Name: 'safe',
        'Disk size': '4M',
        'Start the VM': '',
        "Only admins may use it. This can't be changed later": 'true',
      });
      await cluster.shows('vm dump safe --spec', /admin_only: true/);
      const { secret } = await call('CreateApiToken', { name: 'shift', role: 'ROLE_OPERATOR' });
      await tab.load(`${cluster.origin}/vms/safe#token=${secret}`);
      await tab.sees('This needs the role admin', '.console');
      const usable = page.locator('main button[aria-disabled=false]');
      for (const path of [
        '/vms/safe/disks',
        '/vms/safe/nics',
        '/vms/safe/snapshots',
        '/volumes/safe-root',
        '/networks/1003/firewall',
        '/networks/1003/nat',
        '/networks/1003/dhcp',
      ]) {
        await tab.visit(path);
        await tab.sees('admin-only', '.heading');
        const hasMenu = !path.startsWith('/networks');
        if (hasMenu) await tab.press('More actions');
        assert.deepEqual(await usable.allInnerTexts(), [], path);
        if (hasMenu) await page.keyboard.press('Escape');
      }
      await tab.visit('/vms/db');
      await usable.first().waitFor();
    },
  });
});
