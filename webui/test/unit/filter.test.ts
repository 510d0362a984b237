// The filter of the list of VMs.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Vm } from '../../src/api/schema';
import { parseFilter } from '../../src/model/filter';
import { nameOf } from '../../src/text/format';
import { seeded } from './random';

const VMS: Vm[] = [
  {
    meta: { name: 'web' },
    spec: { vcpus: 2, memoryMib: '4096', tags: ['prod'], nics: [{ network: '7', mac: '52:54:00:db:00:01' }] },
    status: { phase: 'VM_PHASE_RUNNING', placement: { node: 'hv1' } },
  },
  { meta: { name: 'db' }, spec: { vcpus: 8, memoryMib: '8192' }, status: { waits: {}, placement: { node: 'hv10' } } },
  { meta: { name: 'old' }, desired: 'POWER_DISABLED', status: { phase: 'VM_PHASE_STOPPED' } },
];
const parse = (text: string) =>
  parseFilter(text, { networkName: () => 'lan', addresses: (vm) => (vm.spec?.nics ? ['10.1.0.9'] : []) });
const found = (text: string) => VMS.filter(parse(text).matches).map(nameOf);
const TERMS = Object.entries({
  WEB: 'web',
  db: 'db',
  '10.1.0': 'web',
  '52:54': 'web',
  'state:run,wait': 'web,db',
  'state:disabled': 'old',
  'node:hv1': 'web',
  'tag:prod': 'web',
  'net:lan': 'web',
  'net:7': 'web',
  'mem>4G': 'db',
  'mem>=4096': 'web,db',
  'cpu<8': 'web,old',
  'cpu=8': 'db',
});

test('each kind of term finds its VMs', () => {
  for (const [term, names] of TERMS) assert.equal(found(term).join(), names, term);
  assert.equal(found(' state: - ').length, VMS.length);
});

test('a term and its negation split the result of any filter', () => {
  const { pick } = seeded(3);
  for (let round = 0; round < 1000; round++) {
    const [[first], [second]] = [pick(TERMS), pick(TERMS)];
    assert.deepEqual([...found(`${first} ${second}`), ...found(`-${second} ${first}`)].sort(), found(first).sort());
  }
});

test('no text breaks the filter, and a wrong filter matches nothing', () => {
  assert.match(parse('-mem>lots').problem ?? '', /expected a size/);
  const { text } = seeded(4);
  for (let round = 0; round < 5000; round++) {
    const filter = text(['mem', 'cpu', 'net', 'state', ...':<>=-, 4G(*\\']);
    assert.ok(found(filter).length === 0 || !parse(filter).problem, filter);
  }
});

test('a bridge with capitals is found, and left out', () => {
  const vm: Vm = { spec: { nics: [{ bridge: 'brDMZ' }] } };
  assert.deepEqual([parse('net:brDMZ').matches(vm), parse('-net:brDMZ').matches(vm)], [true, false]);
});
