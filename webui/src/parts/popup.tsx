// A menu of buttons that opens at another button.
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';

function moveFocus(event: KeyboardEvent) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const buttons = [...(event.currentTarget as HTMLElement).querySelectorAll('button')];
  buttons.at((buttons.indexOf(event.target as HTMLButtonElement) + step) % buttons.length)?.focus();
}

interface Props {
  label: string;
  anchor: HTMLElement;
  close(): void;
  children: ComponentChildren;
}

export function Popup({ label, anchor, close, children }: Props) {
  const popup = useRef<HTMLFieldSetElement>(null);
  useLayoutEffect(() => {
    const element = popup.current;
    if (!element) return;
    element.showPopover();
    const { right, bottom } = anchor.getBoundingClientRect();
    element.style.left = `${Math.max(8, right - element.offsetWidth)}px`;
    element.style.top = `${Math.max(8, Math.min(bottom + 4, innerHeight - element.offsetHeight - 8))}px`;
    element.querySelector('button')?.focus();
  }, []);
  return (
    <fieldset
      ref={popup}
      class="menu"
      aria-label={label}
      popover="auto"
      onKeyDown={moveFocus}
      onToggle={(event) => event.newState === 'closed' && close()}
    >
      {children}
    </fieldset>
  );
}
