// The dialog that types a text into a VM's screen. The guest needs no tools for it.
import { useState } from 'preact/hooks';
import { asError } from '../api/error';
import { Problem } from '../parts/feedback';
import { Modal } from '../parts/modal';
import { layout, setLayout } from './keyboard';
import { LAYOUTS, type LayoutName, type Stroke, typing } from './keystrokes';

/** It takes about five minutes. */
const CHARACTERS_MAX = 10_000;

interface Props {
  /** The screen keeps it, so that it is still there after Escape. */
  text: string;
  setText(text: string): void;
  type(characters: Stroke[][]): void;
  close(): void;
}

export function Paste({ text, setText, type, close }: Props) {
  const [error, setError] = useState<Error | undefined>(undefined);
  function finish() {
    setText('');
    close();
  }
  function submit(event: Event) {
    event.preventDefault();
    try {
      if (text.length > CHARACTERS_MAX) throw new Error('The text has more than 10,000 characters.');
      type(typing(text, layout.value));
      finish();
    } catch (thrown) {
      setError(asError(thrown));
    }
  }
  return (
    <Modal label="Paste as keystrokes" close={close}>
      <form onSubmit={submit}>
        <div class="stack">
          <h2>Paste as keystrokes</h2>
          <div class="field">
            <label for="paste-text">Text</label>
            <textarea
              id="paste-text"
              rows={6}
              value={text}
              spellcheck={false}
              autocapitalize="off"
              autocomplete="off"
              aria-invalid={Boolean(error)}
              onInput={(event) => setText(event.currentTarget.value)}
            />
            <p class="faint small">Each line break is typed as Enter.</p>
            <Problem error={error} />
          </div>
          <div class="field">
            <label for="paste-layout">Keyboard layout of the guest</label>
            <select
              id="paste-layout"
              value={layout.value}
              onInput={(event) => setLayout(event.currentTarget.value as LayoutName)}
            >
              {Object.keys(LAYOUTS).map((name) => (
                <option>{name}</option>
              ))}
            </select>
          </div>
        </div>
        <footer class="stack">
          <div class="line">
            <span class="grow" />
            <button type="button" class="dismiss" onClick={finish}>
              Cancel
            </button>
            <button type="submit" class="main">
              Type it
            </button>
          </div>
        </footer>
      </form>
    </Modal>
  );
}
