// Affinity rules, and whether the present placement satisfies them.
import { clusterActions } from '../actions/cluster';
import { affinityActions, createAffinity } from '../actions/rules';
import { Button } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { Commands, Heading, Panel } from '../parts/layout';
import { Table } from '../parts/table';
import { useQuery } from '../state/query';
import { rules } from '../state/store';
import { affinityText } from '../text/affinity';
import { nameOf, some } from '../text/format';

export function RulesPage() {
  // The watch does not send a rule again when its VMs move.
  const query = useQuery('ListRules', {}, 5, rules.all);
  return (
    <>
      <Heading title="Affinity rules" about="Which VMs run together or apart, and on which nodes.">
        <Button action={clusterActions.balance} />
        <Button action={createAffinity} look="main" />
      </Heading>
      <Panel title="Rules">
        <Loaded query={query}>
          {(data) => (
            <Table
              rows={data.rules}
              id={nameOf}
              empty="There are no rules yet. For example, keep the replicas of a database apart."
              actions={affinityActions}
              columns={(column) => ({
                Name: nameOf,
                State: column.state((rule) =>
                  rule.brokenBy?.length ? { text: 'violated', tone: 'warn' } : { text: 'satisfied', tone: 'ok' },
                ),
                Rule: ({ spec }) => affinityText(spec),
                Tag: (rule) => rule.spec?.tag,
                VMs: column.long((rule) => some(rule.appliesTo)),
                'Violated by': column.long((rule) => some(rule.brokenBy)),
              })}
            />
          )}
        </Loaded>
      </Panel>
      <Commands lines={['pvc affinity list']} />
    </>
  );
}
