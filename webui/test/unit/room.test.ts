// "Make room". The large tests carry a plan out on a real cluster.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Rule, RuleKind, Vm, VmSpec } from '../../src/api/schema';
import { planRoom } from '../../src/model/room';
import { nameOf } from '../../src/text/format';

const NODES = ['a', 'b', 'c'];
/** `mib` includes QEMU's overhead. */
const vm = (name: string, node: string, mib: number, spec?: VmSpec): Vm => ({
  meta: { name },
  desired: 'POWER_ON',
  spec: { memoryMib: `${mib - 64 - Math.floor((mib - 64) / 257)}`, vcpus: 1, ...spec },
  status: { phase: 'VM_PHASE_RUNNING', placement: { node } },
});
const rule = (kind: RuleKind): Rule[] => [{ spec: { kind, vms: ['x', 'y'] } }];

/** Each node has 1,000 MiB and 16 vCPUs for VMs. The waiting VM may run only on "a". */
async function moves(mib: number, vms: Vm[], rules: Rule[] = [], obstacle = 'has 1 MiB free, the VM needs 2 MiB') {
  const nodes = NODES.map((name) => ({ meta: { name }, memoryUsableMib: '1000', status: { cpus: 1 } }));
  const explain = async (name: string) =>
    name === 'waiting'
      ? [{ topic: 'node a', text: obstacle }]
      : NODES.map((node) => ({
          topic: `node ${node}`,
          text: name === 'pinned' ? "is not in the VM's node limit" : 'could take it',
        }));
  const plan = await planRoom(
    { vms, nodes, rules, explain, mayMove: (name) => name !== 'vault' },
    vm('waiting', '', mib),
  );
  return plan && (plan.moves?.map((move) => `${nameOf(move.vm)} to ${move.to}`).join(', ') ?? 'none');
}
const TWO = [vm('x', 'a', 400), vm('y', 'a', 200)];

test('the smallest VM that is enough moves', async () => {
  assert.equal(await moves(600, TWO), 'y to b');
  assert.equal(await moves(601, TWO), 'x to b');
  assert.equal(await moves(1000, TWO), 'x to b, y to b');
  assert.equal(await moves(1001, TWO), 'none');
});

test('the moves together keep limits and rules', async () => {
  assert.equal(await moves(1000, [...TWO, vm('z', 'b', 500)]), 'x to b, y to c');
  assert.equal(await moves(1000, [...TWO, vm('z', 'b', 65, { vcpus: 15 })]), 'x to b, y to c');
  assert.equal(await moves(1000, TWO, rule('RULE_KIND_APART')), 'x to b, y to c');
  assert.equal(await moves(1000, TWO, rule('RULE_KIND_TOGETHER')), 'none');
});

test('no guest is stopped, and the cluster has the last word', async () => {
  assert.equal(await moves(1000, [vm('x', 'a', 65, { migrationMethod: 'MIGRATION_METHOD_SHUTDOWN' })]), 'none');
  for (const name of ['pinned', 'vault']) assert.equal(await moves(1000, [vm(name, 'a', 65)]), 'none');
  assert.equal(await moves(1000, TWO, [], 'is in maintenance'), undefined);
});
