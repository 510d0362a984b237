// A terminal for a VM's serial console. Loaded when it is first opened.
import './strict-styles';
import { FitAddon } from '@xterm/addon-fit';
import { Terminal } from '@xterm/xterm';
import { dropUnusedStyles } from './strict-styles';

/** `earlier` is plain text that the guest has written before. */
export function openTerminal(parent: HTMLElement, earlier: string, typed: (text: string) => void) {
  const terminal = new Terminal({
    fontFamily: 'ui-monospace, "DejaVu Sans Mono", monospace',
    fontSize: 13,
    scrollback: 5000,
    minimumContrastRatio: 4.5,
    theme: { background: '#0b0d11', foreground: '#d6d9de' },
    // A guest must not be able to put links into the page.
    linkHandler: { activate() {} },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(parent);
  // The terminal sends Tab to the guest, so Tab must not lead into it.
  terminal.textarea?.setAttribute('tabindex', '-1');
  fit.fit();
  terminal.write(earlier.replaceAll('\n', '\r\n'));
  const resizes = new ResizeObserver(() => fit.fit());
  resizes.observe(parent);
  terminal.onData(typed);
  return {
    write: (data: ArrayBuffer) => terminal.write(new Uint8Array(data)),
    focus: () => terminal.focus(),
    dispose() {
      resizes.disconnect();
      terminal.dispose();
      dropUnusedStyles();
    },
  };
}
