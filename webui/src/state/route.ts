// The address of the page that is shown.
import { signal } from '@preact/signals';

export const address = signal(new URL(location.href));

function update() {
  address.value = new URL(location.href);
}

export function go(to: string) {
  history.pushState({ internal: true }, '', to);
  update();
}

/** Like `go`, but the present address leaves the history. */
export function replace(to: string) {
  history.replaceState(null, '', to);
  update();
}

export const parameter = (name: string) => address.value.searchParams.get(name) ?? '';

export function setParameter(name: string, value: string) {
  const url = new URL(location.href);
  if (value) url.searchParams.set(name, value);
  else url.searchParams.delete(name);
  address.value = url;
  history.replaceState(history.state, '', url);
}

addEventListener('popstate', update);
addEventListener('click', (event) => {
  const link = event.target instanceof Element ? event.target.closest('a[href^="/"]:not([target])') : null;
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  go(link.getAttribute('href') ?? '/');
});
