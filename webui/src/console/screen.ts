// A VM's screen, keyboard and mouse over VNC. Loaded when it is first opened.
import RFB from '@novnc/novnc';
import type { Viewer } from './connection';

export function createViewer(parent: HTMLElement): Viewer {
  let client: RFB | undefined;
  return {
    attach(socket) {
      client = new RFB(parent, socket);
      client.scaleViewport = true;
      client.background = 'transparent';
    },
    focus: () => client?.focus(),
    ctrlAltDel: () => client?.sendCtrlAltDel(),
    // noVNC removes its elements when the socket closes.
    dispose() {
      client = undefined;
    },
  };
}
