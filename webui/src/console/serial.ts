// A terminal for a VM's serial console. Loaded when it is first opened.
import './strict-styles';
import { FitAddon } from '@xterm/addon-fit';
import { Terminal } from '@xterm/xterm';
import type { Viewer } from './connection';
import { dropUnusedStyles } from './strict-styles';

/** `earlier` is plain text that the guest has written before. */
export function createViewer(parent: HTMLElement, earlier: string): Viewer {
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
  fit.fit();
  terminal.write(earlier.replaceAll('\n', '\r\n'));
  const resizes = new ResizeObserver(() => fit.fit());
  resizes.observe(parent);
  let current: WebSocket | undefined;
  terminal.onData((text) => current?.readyState === WebSocket.OPEN && current.send(new TextEncoder().encode(text)));
  return {
    attach(socket) {
      current = socket;
      socket.onmessage = ({ data }) => terminal.write(new Uint8Array(data));
    },
    dispose() {
      resizes.disconnect();
      terminal.dispose();
      dropUnusedStyles();
    },
    focus: () => terminal.focus(),
  };
}
