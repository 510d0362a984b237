// Keyboard shortcuts. They are ignored in fields, dialogs and consoles.
import { go } from '../state/route';
import { SECTIONS } from './sections';

let afterG = false;

function moveInTable(from: Element, step: number) {
  const rows = [...document.querySelectorAll('main tbody tr:has(a, button)')];
  const row = rows[Math.max(0, rows.findIndex((one) => one.contains(from)) + step)];
  row?.querySelector<HTMLElement>('a, button')?.focus({ preventScroll: true });
  row?.scrollIntoView({ block: 'nearest' });
}

export function onKey(event: KeyboardEvent) {
  const { target } = event;
  if (!(target instanceof Element) || event.ctrlKey || event.metaKey || event.altKey) return;
  if (document.querySelector('dialog, .menu') || target.closest('.guest')) return;
  const key = event.key.toLowerCase();
  if (target.matches('input:not([type=checkbox]), textarea, select')) {
    if (key === 'enter' || key === 'arrowdown') {
      if (!target.matches('.filter')) return;
      event.preventDefault();
      moveInTable(target, 1);
    }
    return;
  }
  const section = afterG && SECTIONS.find((one) => one.key === key);
  afterG = key === 'g';
  const button = document.querySelector<HTMLElement>(`[aria-keyshortcuts="${CSS.escape(key)}"]`);
  if (section) go(section.path);
  else if (button) button.click();
  else if (key === 'f') document.querySelector<HTMLElement>('.filter')?.focus();
  else if (key === 'j' || key === 'k') moveInTable(target, key === 'j' ? 1 : -1);
  else if (key === 'x') target.closest('tr')?.querySelector('input')?.click();
  else if (key === 'escape' && history.state?.internal) history.back();
  else return;
  event.preventDefault();
}
