// The field that has the focus while keys go to a VM's screen. On a phone, it opens the keyboard.
import { signal } from '@preact/signals';
import type { RefObject } from 'preact';
import { useRef } from 'preact/hooks';
import { combination, difference, LAYOUTS, type LayoutName, type Stroke, typing } from './keystrokes';

const stored = localStorage.getItem('layout') ?? '';
/** The guest's, for pasted text and on-screen keyboards. */
export const layout = signal(Object.hasOwn(LAYOUTS, stored) ? (stored as LayoutName) : 'US');

export function setLayout(name: LayoutName) {
  layout.value = name;
  localStorage.setItem('layout', name);
}

export const isTouch = () => matchMedia('(pointer: coarse)').matches;

/** An on-screen keyboard reports Backspace only if there is something to erase. */
const FILLER = ' '.repeat(64);

interface Props {
  field: RefObject<HTMLTextAreaElement | null>;
  /** A key that was pressed or released. */
  forward(stroke: Stroke): void;
  /** Whole characters. */
  type(characters: Stroke[][]): void;
  refuse(error: Error): void;
}

export function Keyboard({ field, forward, type, refuse }: Props) {
  const held = useRef(new Map<string, Stroke>());
  const before = useRef(FILLER);

  function onKey(event: KeyboardEvent) {
    const { key, code, location, metaKey, ctrlKey, altKey } = event;
    const down = event.type === 'keydown';
    // On-screen keyboards have no true positions. Their text comes as an input event.
    const isText = isTouch() && (key.length === 1 || key === 'Backspace') && !ctrlKey && !altKey && !metaKey;
    const isVirtual = !code || key === 'Unidentified' || key === 'Process' || event.isComposing || isText;
    if (down ? isVirtual || (isTouch() && key === 'Shift') : !held.current.has(code)) return;
    event.preventDefault();
    const locks = { capsLock: event.getModifierState('CapsLock'), numLock: event.getModifierState('NumLock') };
    const stroke = { down, key, code, location, metaKey, ...locks };
    if (down) held.current.set(code, stroke);
    else held.current.delete(code);
    forward(stroke);
  }

  function reset() {
    if (field.current) field.current.value = FILLER;
    before.current = FILLER;
  }

  function onInput(event: Event) {
    const now = field.current?.value ?? '';
    const { erased, added } = difference(before.current, now);
    before.current = now;
    try {
      // iOS makes quotation marks typographic.
      const text = added.replace(/[‘’]/g, "'").replace(/[“”„]/g, '"');
      type([...Array.from({ length: erased }, () => combination('Backspace')), ...typing(text, layout.value)]);
    } catch (error) {
      refuse(error as Error);
    }
    // A word that is being composed must stay.
    if (!(event as InputEvent).isComposing) reset();
  }

  function release() {
    for (const stroke of held.current.values()) forward({ ...stroke, down: false });
    held.current.clear();
  }

  return (
    <textarea
      ref={field}
      class="keys"
      aria-label="Keyboard of the VM"
      tabIndex={-1}
      autocapitalize="off"
      autocomplete="off"
      autocorrect="off"
      spellcheck={false}
      onKeyDown={onKey}
      onKeyUp={onKey}
      onInput={onInput}
      onFocus={reset}
      onBlur={release}
    />
  );
}
