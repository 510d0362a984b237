// One search for pages, objects, addresses, and actions such as "start web1".
import { useState } from 'preact/hooks';
import { createVm } from '../actions/vm-create';
import { vmPowerActions } from '../actions/vm-power';
import type { Nic } from '../api/schema';
import { nodeState, vmState } from '../model/states';
import { subnetsOf } from '../pages/network';
import { begin } from '../parts/action-dialog';
import { Modal } from '../parts/modal';
import { useAddresses } from '../parts/vm-table';
import { go } from '../state/route';
import { networkName, networks, nodes, vms, volumes } from '../state/store';
import { nameOf, number } from '../text/format';
import { SECTIONS } from './sections';

const SHOWN = 12;

function find(query: string, addresses: (nics?: Nic[]) => string[]) {
  const place = (kind: string, label: string, path: string, note = '') => ({ kind, label, note, open: () => go(path) });
  const words = query.split(/\s+/);
  const named = words.find((word) => vms.get(word));
  const actions = [createVm(), ...(named ? Object.values(vmPowerActions([named])) : [])];
  return [
    ...SECTIONS.map(({ label, path }) => place('Page', label, path)),
    ...nodes.all.map((node) =>
      place('Node', nameOf(node), `/nodes/${nameOf(node)}`, `${nodeState(node).text} ${node.status?.address ?? ''}`),
    ),
    ...vms.all.map((vm) =>
      place(
        'VM',
        nameOf(vm),
        `/vms/${nameOf(vm)}`,
        [vmState(vm).text, ...addresses(vm.spec?.nics), ...(vm.spec?.tags ?? [])].join(' '),
      ),
    ),
    ...networks.all.map((network) =>
      place(
        'Network',
        networkName(nameOf(network)),
        `/networks/${nameOf(network)}`,
        `${network.vni} ${subnetsOf(network)}`,
      ),
    ),
    ...volumes.all.map((volume) =>
      place(volume.spec?.image ? 'Image' : 'Volume', nameOf(volume), `/volumes/${nameOf(volume)}`),
    ),
    ...actions.map((action) => ({
      kind: 'Action',
      label: action.label,
      note: action.names?.join() ?? '',
      open: () => begin(action),
    })),
  ]
    .filter((hit) => words.every((word) => `${hit.label} ${hit.note}`.toLowerCase().includes(word)))
    .sort((a, b) => Number(b.label === query) - Number(a.label === query));
}

export function Search({ close }: { close: () => void }) {
  const [query, setQuery] = useState('');
  const [index, setIndex] = useState(0);
  const all = find(query.trim().toLowerCase(), useAddresses());
  const hits = all.slice(0, SHOWN);
  function choose(at: number) {
    close();
    hits[at]?.open();
  }
  function onKeyDown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: hits.length - 1, Enter: 0 }[event.key];
    if (step === undefined || !hits.length) return;
    event.preventDefault();
    if (event.key === 'Enter') choose(index);
    else setIndex((index + step) % hits.length);
  }
  return (
    <Modal label="Search" close={close}>
      <div class="stack">
        <div class="line">
          <input
            type="text"
            role="combobox"
            aria-label="Search"
            aria-expanded="true"
            aria-controls="hits"
            aria-activedescendant={hits.length ? `hit${index}` : undefined}
            autocapitalize="off"
            placeholder="web1, 10.1.0.7, or: restart web1"
            value={query}
            onKeyDown={onKeyDown}
            onInput={(event) => {
              setQuery(event.currentTarget.value);
              setIndex(0);
            }}
          />
          <button type="button" onClick={close}>
            Close
          </button>
        </div>
        <div id="hits" role="listbox" aria-label="Results">
          {hits.map((hit, at) => (
            <button
              type="button"
              role="option"
              id={`hit${at}`}
              class="hit"
              tabIndex={-1}
              aria-selected={at === index}
              onClick={() => choose(at)}
            >
              <span class="quiet small">{hit.kind}</span>
              <b>{hit.label}</b>
              <span class="quiet">{hit.note}</span>
            </button>
          ))}
        </div>
        {all.length > SHOWN && <p class="faint">{number(all.length - SHOWN)} more. Type to narrow the list.</p>}
        {!all.length && <p class="faint">Nothing was found.</p>}
      </div>
    </Modal>
  );
}
