// One search for pages, objects, addresses, and actions such as "start web1".
import { useState } from 'preact/hooks';
import { rank, wordsOf } from '../model/search';
import { Modal } from '../parts/modal';
import { useAddresses } from '../state/addresses';
import { useQuery } from '../state/query';
import { number } from '../text/format';
import { allHits } from './hits';

const SHOWN = 12;

export function Search({ close }: { close: () => void }) {
  const [query, setQuery] = useState('');
  const [index, setIndex] = useState(0);
  const { repositories = [] } = useQuery('ListRepositories', {}, 0).data ?? {};
  const all = rank(allHits(wordsOf(query), { addresses: useAddresses().ofVm, repositories }), query);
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
