// Imports a Python PVC from its backup.
import { call, finish } from '../api/call';
import type { ClusterImport, ImportClusterRequest } from '../api/schema';
import { toBase64 } from '../api/streams';
import { clusterPlanLines } from '../model/import-plan';
import { pvc } from '../text/shell';
import { action, type Context, type Input } from './action';
import { ARGUMENT, advanced, check, enumeration, file, list, pairs } from './field';

/** What fits into one request. */
const PACKED_BYTES_MAX = 700 << 10;
const mapping = { ...advanced, hint: 'One OLD=NEW per line.' };

async function withBackup(options: ImportClusterRequest, { files: [chosen] = [] }: Input) {
  if (!chosen) throw new Error('Choose a file');
  const packed = await new Response(chosen.stream().pipeThrough(new CompressionStream('gzip'))).arrayBuffer();
  if (packed.byteLength > PACKED_BYTES_MAX) throw new Error('The file is too large here: use pvc cluster import');
  return { ...options, backup: toBase64(new Uint8Array(packed)) };
}

async function run(options: ImportClusterRequest, context: Context): Promise<ClusterImport> {
  const begun = await call('ImportCluster', await withBackup(options, context), context.signal);
  const failures: string[] = [];
  for (const { subject, task } of begun.parts ?? []) {
    if (!task) continue;
    context.progress(`Adopting ${subject}…`);
    await finish({ meta: { name: task }, state: 'TASK_STATE_RUNNING' }, undefined, context.signal).catch(
      (error: Error) => {
        context.signal?.throwIfAborted();
        failures.push(`${subject} is not imported: ${error.message}.`);
      },
    );
  }
  if (failures.length) throw new Error(failures.join(' '));
  return begun;
}

export const importCluster = action('Import Python PVC', 'ImportCluster', {}, pvc`cluster import`, {
  confirm: 'The disks stay in its Ceph, and are renamed. Shut the VMs down there first.',
  fields: [
    file('_file', 'Backup', ARGUMENT, { hint: 'The JSON file of its cluster backup.' }),
    list('vms', 'Only these VMs', '--vm'),
    enumeration('RULE_ORDER', 'listed applied')('ruleOrder', 'Order of firewall rules', '--rule-order', {
      ...advanced,
      refusals: /^rule-order-chosen$/,
    }),
    pairs('names', 'Other names', '--rename', mapping),
    pairs('networks', 'Mapped networks', '--network', mapping),
    pairs('pools', 'Mapped pools', '--pool', mapping),
    check('dropDevices', 'Drop the devices that PVC does not offer', '--drop-devices', {
      ...advanced,
      refusals: /^devices-offered$/,
    }),
  ],
  plan: async (options, input) =>
    clusterPlanLines(await call('PlanClusterImport', { request: await withBackup(options, input) }, input.signal)),
  run,
});
