// The titles of faults, and their links to the manual.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Fault } from '../../src/api/schema';
import { faultTitle, troubleshootingAddress } from '../../src/model/faults';

const fault = (name: string): Fault => ({ meta: { name } });

test('a fault links to the entry of its kind', () => {
  assert.equal(troubleshootingAddress(fault('fence-stuck.hv1.example')), '/manual/troubleshooting.html#fence-stuck');
  assert.equal(troubleshootingAddress(fault('storm-brake')), '/manual/troubleshooting.html#storm-brake');
});

test('abbreviations in a title are in capitals', () => {
  const titles = ['ca-expiring', 'vms-failed', 'capacity-short', 'ceph.osd-down'].map(fault).map(faultTitle);
  assert.deepEqual(titles, ['CA expiring', 'VMs failed', 'capacity short', 'Ceph: OSD down']);
});
