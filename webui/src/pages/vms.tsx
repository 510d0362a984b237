// The list of all VMs, with a filter.
import { importCluster } from '../actions/cluster-import';
import { importVm } from '../actions/vm-copy';
import { createVm, defineVm } from '../actions/vm-create';
import { parseFilter } from '../model/filter';
import { type Tone, vmState } from '../model/states';
import { Button, Menu } from '../parts/buttons';
import { FilterField } from '../parts/filter-field';
import { State } from '../parts/icon';
import { Commands, Heading } from '../parts/layout';
import { VmTable } from '../parts/vm-table';
import { useAddresses } from '../state/addresses';
import { parameter, setParameter } from '../state/route';
import { networkName, vms } from '../state/store';
import { count, number } from '../text/format';

function StateButtons() {
  const states = new Map<string, { tone: Tone; total: number }>();
  for (const { text, tone } of vms.all.map(vmState))
    states.set(text, { tone, total: (states.get(text)?.total ?? 0) + 1 });
  const terms = parameter('q').split(' ');
  const others = terms.filter((term) => !term.startsWith('state:'));
  return (
    <>
      {[...states].sort().map(([text, { tone, total }]) => {
        const term = `state:${text.replace(' ', '-')}`;
        const on = terms.includes(term);
        return (
          <button
            key={text}
            type="button"
            class="plain"
            aria-pressed={on}
            onClick={() => setParameter('q', [...others, on ? '' : term].join(' ').trim())}
          >
            <State tone={tone} text={`${number(total)} ${text}`} />
          </button>
        );
      })}
    </>
  );
}

export function VmsPage() {
  const addresses = useAddresses();
  const { matches, problem } = parseFilter(parameter('q'), {
    networkName,
    addresses: addresses.ofVm,
  });
  const rows = vms.all.filter(matches);
  const total = count(vms.all.length, 'VM');
  return (
    <>
      <Heading title="VMs" about={parameter('q') ? `${number(rows.length)} of ${total}` : total}>
        <Button action={createVm()} look="main" />
        <Menu actions={() => ({ importVm, importCluster, ...defineVm })} />
      </Heading>
      <div class="sheet">
        <div class="toolbar line wrap">
          <FilterField placeholder="web state:running node:hv1 tag:prod net:lan mem>4G" />
          <StateButtons />
        </div>
        <VmTable
          rows={rows}
          empty={
            problem ??
            (vms.all.length ? 'No VM matches the filter.' : 'There are no VMs yet. The overview helps you create one.')
          }
        />
      </div>
      <Commands lines={['pvc vm list', 'pvc usage vm']} />
    </>
  );
}
