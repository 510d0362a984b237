// The section for backups: what is left to set up, its faults, and its tabs.
import { addPlan } from '../actions/backup-plans';
import { addRepository, repositoryActions, restoreCluster } from '../actions/repositories';
import type { BackupPlan, Repository } from '../api/schema';
import { backupFaultPage, isOpen, isWritable } from '../model/backups';
import { BackupList, endedTasks } from '../parts/backup-list';
import { Button, Buttons, Menu } from '../parts/buttons';
import { Faults } from '../parts/faults';
import { Loaded } from '../parts/feedback';
import { Heading, Panel, Tabs } from '../parts/layout';
import { useQuery } from '../state/query';
import { newFaults } from '../state/store';
import { nameOf } from '../text/format';
import { Plans, Repositories } from './backup-settings';
import { Status } from './backup-status';

const FAULTS_SHOWN = 3;

function NextStep({ repositories, plans }: { repositories: Repository[]; plans?: BackupPlan[] }) {
  if (!repositories.length)
    return (
      <Panel title="Set up backups" tools={<Buttons actions={addRepository} />}>
        <p class="in quiet">
          First add a repository: a directory or an S3 bucket outside the cluster. Then save its key, and add a plan.
        </p>
        <p class="in line wrap">
          <span class="quiet">Does this cluster replace a lost one?</span>
          <Button action={restoreCluster} />
        </p>
      </Panel>
    );
  const unsaved = repositories.find((one) => isOpen(one) && !one.status?.keySaved);
  if (unsaved) {
    const { key, confirmKey } = repositoryActions(unsaved);
    return (
      <div class="notice">
        <p class="grow">
          Save the key of {nameOf(unsaved)}. Without it, no backup can be restored when the cluster is lost.
        </p>
        <Buttons actions={[key, confirmKey]} />
      </div>
    );
  }
  if (plans?.length !== 0 || !repositories.some(isWritable)) return null;
  return (
    <div class="notice">
      <p class="grow">There is no plan yet, so no VM is backed up automatically.</p>
      <Button action={addPlan(repositories)} />
    </div>
  );
}

export function BackupsPage() {
  const query = useQuery('ListRepositories', {}, 5, endedTasks());
  const plans = useQuery('ListBackupPlans', {}, 10);
  const faults = newFaults().filter((fault) => backupFaultPage(fault) && !nameOf(fault).startsWith('repository-key.'));
  return (
    <>
      <Heading title="Backups" about="Encrypted and deduplicated copies of VMs, outside the cluster.">
        {query.data && <Button action={addPlan(query.data.repositories ?? [])} look="main" />}
        <Menu actions={() => ({ ...addRepository, restoreCluster })} />
      </Heading>
      <Faults of={faults.slice(0, FAULTS_SHOWN)} />
      {faults.length > FAULTS_SHOWN && <a href="/tasks">All faults</a>}
      <Loaded query={query}>
        {({ repositories = [] }) => (
          <>
            <NextStep repositories={repositories} plans={plans.data && (plans.data.plans ?? [])} />
            <Tabs
              base="/backups"
              tabs={{
                Status: <Status repositories={repositories} />,
                'All backups': <BackupList repositories={repositories} />,
                Plans: <Plans query={plans} repositories={repositories} />,
                Repositories: <Repositories repositories={repositories} />,
              }}
            />
          </>
        )}
      </Loaded>
    </>
  );
}
