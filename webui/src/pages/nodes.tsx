// The list of all nodes.
import { clusterActions } from '../actions/cluster';
import { nodeActions } from '../actions/nodes';
import { isReachable, nodeState } from '../model/states';
import { Button } from '../parts/buttons';
import { Commands, Heading } from '../parts/layout';
import { MemoryMap, rolesOf } from '../parts/memory-map';
import { Table } from '../parts/table';
import { useUsage } from '../parts/usage';
import { nodes, vmsOnNode } from '../state/store';
import { nameOf, number, word } from '../text/format';

export function NodesPage() {
  const usage = useUsage('node');
  const rows = nodes.all.map((node) => ({ ...node, now: isReachable(node) ? usage.get(nameOf(node)) : undefined }));
  return (
    <>
      <Heading title="Nodes" about={`${rows.filter(isReachable).length} of ${rows.length} reachable`}>
        <Button action={clusterActions.balance} />
        <a class="button" href="/cluster/new-hosts">
          Add a host
        </a>
      </Heading>
      <div class="sheet">
        <Table
          rows={rows}
          id={nameOf}
          empty="There are no nodes."
          actions={nodeActions}
          columns={(column) => ({
            Name: column.link('node', nameOf),
            State: column.state(nodeState),
            VMs: column.amount((node) => vmsOnNode(nameOf(node)).length),
            Roles: (node) => [word(node.spec?.role, 'NODE_ROLE'), ...rolesOf(nameOf(node))].join(', '),
            'CPUs busy': column.share(
              ({ now }) => now?.cpusUsed,
              ({ now }) => now?.cpus,
              number,
            ),
            'Memory used': column.share(
              ({ now }) => now?.memoryUsedBytes,
              ({ now }) => now?.memoryBytes,
            ),
            Version: (node) => node.status?.version,
            Note: column.long((node) => nodeState(node).reason),
          })}
        />
      </div>
      <MemoryMap />
      <Commands lines={['pvc node list', 'pvc usage node', 'pvc cluster failures']} />
    </>
  );
}
