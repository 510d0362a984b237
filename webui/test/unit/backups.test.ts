// The states and addresses of backups.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { BackupState } from '../../src/api/schema';
import { backupFaultPage, lastBackup } from '../../src/model/backups';
import { volumeState } from '../../src/model/states';

test('a volume that reads from a backup says so, unless it has failed', () => {
  const overlay = { repository: 'vault', backup: '4f2a91c7'.repeat(8) };
  assert.deepEqual(volumeState({ status: { phase: 'VOLUME_PHASE_READY', overlay } }), {
    text: 'restoring',
    tone: 'busy',
    reason: 'It still reads from backup 4f2a91c7 in vault.',
  });
  assert.equal(volumeState({ status: { phase: 'VOLUME_PHASE_FAILED', overlay } }).text, 'failed');
});

test('the last backup is told by its age, and by what is wrong since', () => {
  const backupTime = new Date(Date.now() - 7_200_000).toISOString();
  const states: BackupState[] = [
    { health: 'BACKUP_HEALTH_GOOD', backupTime },
    { health: 'BACKUP_HEALTH_FAILED', backupTime },
    { health: 'BACKUP_HEALTH_UNCOVERED' },
  ];
  assert.deepEqual(
    states.map((state) => lastBackup(state).text),
    ['2 h ago', '2 h ago, failed', 'never'],
  );
});

test('only the faults of backups lead to their pages', () => {
  const path = (name: string) => backupFaultPage({ meta: { name } })?.path;
  assert.equal(path('backup-overdue.night.ly'), '/backups?show=overdue');
  assert.equal(path('node-unreachable.repository'), undefined);
});
