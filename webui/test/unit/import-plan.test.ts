// The order of the lines in the plan of an import.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ImportSetting } from '../../src/api/schema';
import { clusterPlanLines, vmPlanLines } from '../../src/model/import-plan';

const kept: ImportSetting = { result: 'IMPORT_RESULT_KEPT', name: 'memory', detail: '2 GiB' };
const changed: ImportSetting = { result: 'IMPORT_RESULT_CHANGED', name: 'disk', detail: 'SATA' };
const dropped: ImportSetting = { result: 'IMPORT_RESULT_DROPPED', name: 'net0', detail: 'no network' };

test("a VM's plan begins with what needs a decision", () => {
  assert.deepEqual(
    vmPlanLines({ settings: [kept, changed, dropped], advice: ['Add drivers.'], obstacles: ['no pool'] }),
    [
      'refused: no pool',
      '',
      'dropped  net0: no network',
      '',
      'Add drivers.',
      '',
      'changed  disk: SATA',
      'kept     memory: 2 GiB',
    ],
  );
});

test("a cluster's plan begins with the decisions of all its parts", () => {
  const parts = [
    { subject: 'vm/a', settings: [kept] },
    { subject: 'vm/b', settings: [dropped], obstacles: ['it runs'] },
  ];
  assert.deepEqual(clusterPlanLines({ parts }), [
    'refused: vm/b: it runs',
    '',
    'dropped  vm/b: net0: no network',
    '',
    'vm/a',
    'kept     memory: 2 GiB',
  ]);
});
