// Sends the requests of the forms to a real cluster, and checks what they change.
import assert from 'node:assert/strict';
import { accessActions, revokeToken, userActions } from '../../src/actions/access';
import { clusterActions } from '../../src/actions/cluster';
import { createNetwork, editFabric, networkActions, removeFromNetwork } from '../../src/actions/networks';
import { enrollmentActions, newHostActions, nodeActions } from '../../src/actions/nodes';
import { affinityActions, firewallRuleActions } from '../../src/actions/rules';
import { snapshotActions, takeSnapshot } from '../../src/actions/snapshots';
import { cloneVm } from '../../src/actions/vm-copy';
import { createVm, profileActions } from '../../src/actions/vm-create';
import { changeBus, detachDisk, deviceActions, nicActions } from '../../src/actions/vm-devices';
import { vmPowerActions } from '../../src/actions/vm-power';
import { vmSettingActions } from '../../src/actions/vm-settings';
import { createVolume, volumeActions } from '../../src/actions/volumes';
import { call } from '../../src/api/call';
import { MIB } from '../../src/text/format';
import { act, MARKUP, PASSWORD } from '../support/objects';

export async function changeVms() {
  const vm = (name = 'db1') => call('GetVm', { name });
  await act(createVm(), { Name: 'db1', 'Disk size': '8M', Memory: '128M', 'Start the VM': '' });
  await act(vmSettingActions(await vm()).edit, {
    Memory: '0.25 GiB',
    Tags: 'a, b',
    'Recover when its node fails': '',
    'Migration method': 'shutdown',
  });
  await act(vmSettingActions(await vm()).notes, { 'Set notes': `owner=${MARKUP}` });
  await act(createVolume.blank, { Name: 'data', Size: '4M' });
  const data = volumeActions(await call('GetVolume', { name: 'data' }));
  await act(data.resize, { 'New size': '6M' });
  await act(data.clone, { Name: 'spare' });
  assert.equal((await call('GetVolume', { name: 'spare' })).status?.sizeBytes, String(6 * MIB));
  await act(deviceActions('db1').addDisk, { Volume: 'data', Bus: 'scsi' });
  await act(deviceActions('db1').addNic, { Network: '1001', 'Inbound limit in kbit/s': '1000' });
  await act(nicActions('db1', (await vm()).spec?.nics?.[0] ?? {}).edit, {
    'Link is down': 'true',
    'Inbound limit in kbit/s': '',
  });
  await act(takeSnapshot({ vm: 'db1' }), { Name: 'first' });
  await act(snapshotActions({ vm: 'db1' }, { name: 'first' }).rename, { 'New name': 'clean' });
  await act(snapshotActions({ vm: 'db1' }, { name: 'clean' }).rollBack);
  await act(snapshotActions({ volume: 'data' }, { name: 'clean' }).remove);
  await act(changeBus('db1', { volume: 'data', bus: 'DISK_BUS_SCSI' }), { Bus: 'sata' });
  assert.equal((await vm()).spec?.disks?.find((disk) => disk.volume === 'data')?.bus, 'DISK_BUS_SATA');
  await act(detachDisk('db1', { volume: 'data' }));
  await act(data.remove);
  await act(cloneVm(await vm()), { Name: 'db2' });
  await act(vmPowerActions(['db1', 'db2']).tag, { 'Remove tags': 'a' });
  const { vcpus, memoryMib, tags, recover, disks, nics } = (await vm('db2')).spec ?? {};
  assert.deepEqual(
    [vcpus, memoryMib, tags, recover, disks?.map((disk) => disk.volume), nics?.[0]?.linkDown, nics?.[0]?.rateIn],
    [2, '256', ['b'], false, ['db2-root'], true, undefined],
  );
}

export async function changeNetworks() {
  const lan = () => call('GetNetwork', { name: '1001' });
  await act(networkActions(await lan()).edit, { 'DHCP range': '10.1.0.100 - 10.1.0.150' });
  await act(firewallRuleActions(await lan(), (await lan()).acl?.[0] ?? {}).edit, { Ports: '443' });
  const { spec, acl } = await lan();
  assert.deepEqual(spec?.managed?.ipv4?.dhcp, { first: '10.1.0.100', last: '10.1.0.150', leaseSeconds: 3600 });
  assert.deepEqual([acl?.[0]?.ports?.map((port) => port.first), acl?.[0]?.description], [[443], MARKUP]);
  await act(networkActions(await lan()).forward, {
    Name: 'print',
    'External port': '8631',
    'Guest address': '10.1.0.7',
    'Guest port': '631',
  });
  await act(removeFromNetwork('1001').forward('print'));
  await act(createNetwork.bridged, { VLAN: '20', Name: 'office' });
  await act(networkActions(await call('GetNetwork', { name: '20' })).remove);
  await act(editFabric(), { "Without forwarders, use the hosts' resolvers": '' });
  assert.ok((await call('GetFabric', {})).fabric?.noHostResolvers);
}

export async function changeCluster() {
  await act(nodeActions(await call('GetNode', { name: 'hv1' })).edit, { 'After a fence': 'manual' });
  assert.equal((await call('GetNode', { name: 'hv1' })).spec?.onReturn, 'ON_RETURN_MANUAL');
  await act(affinityActions(await call('GetRule', { name: 'spread' })).edit, { 'Or all VMs with this tag': 'front' });
  await act(profileActions(await call('GetProfile', { name: 'tiny' })).edit, { 'Variables with defaults': 'site=lab' });
  await act(clusterActions.disarm, { Reason: 'new switch' });
  await act(clusterActions.arm);
  await act(accessActions.apiToken, { Name: 'ci', 'Valid for': '2d' });
  await act(revokeToken('ci'));
  const vera = userActions({ meta: { name: 'vera' } });
  await act(vera.edit, { Description: 'night shift' });
  await act(vera.password, { 'New password': PASSWORD });
  await act(enrollmentActions.expect, { 'MAC address': '52:54:00:12:34:56', 'Node name': 'hv9' });
  await act(newHostActions('52-54-00-12-34-56').forget);
}
