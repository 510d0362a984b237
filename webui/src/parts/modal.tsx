// A modal dialog. The browser keeps the focus inside it, and closes it on Escape.
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef } from 'preact/hooks';

interface Props {
  label: string;
  close(): void;
  /** Escape does nothing. */
  locked?: boolean;
  children: ComponentChildren;
}

export function Modal({ label, close, locked, children }: Props) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    element?.querySelector<HTMLElement>('input, select, textarea')?.focus();
    // Closing returns the focus to where it was.
    return () => element?.close();
  }, []);
  // Browsers let a page refuse the event "cancel" only once.
  useLayoutEffect(() => {
    if (!locked) return;
    const refuse = (event: KeyboardEvent) => event.key === 'Escape' && event.preventDefault();
    addEventListener('keydown', refuse, true);
    return () => removeEventListener('keydown', refuse, true);
  }, [locked]);
  return (
    <dialog ref={dialog} aria-label={label} onCancel={(event) => event.target === dialog.current && close()}>
      {children}
    </dialog>
  );
}
