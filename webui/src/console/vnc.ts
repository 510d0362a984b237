// A VM's screen and mouse over VNC. Loaded when it is first opened.
// noVNC's canvas disappears with each connection, so it never has the focus. It gets copies of the key events.
import RFB from '@novnc/novnc';
import type { KeyQueue } from './key-queue';
import type { Stroke } from './keystrokes';

/** Just after the handshake, QEMU says that it takes the positions of keys, and which lock keys are on. */
const SETTLE = 200;

function press(canvas: HTMLCanvasElement, { down, capsLock, numLock, ...key }: Stroke) {
  const locks: Record<string, boolean | undefined> = { CapsLock: capsLock, NumLock: numLock };
  const event = new KeyboardEvent(down ? 'keydown' : 'keyup', key);
  // With null, noVNC leaves a lock key as it is.
  canvas.dispatchEvent(Object.assign(event, { getModifierState: (name: string) => locks[name] ?? null }));
}

export function attach(parent: HTMLElement, socket: WebSocket, queue: KeyQueue<Stroke[]>) {
  // The last connection may still be closing.
  parent.replaceChildren();
  const client = new RFB(parent, socket);
  client.scaleViewport = true;
  client.focusOnClick = false;
  client.background = 'transparent';
  const canvas = parent.querySelector('canvas');
  const ready = () => {
    if (!canvas || socket.readyState !== WebSocket.OPEN) return;
    const send = (strokes: Stroke[]) => {
      for (const stroke of strokes) press(canvas, stroke);
    };
    queue.connect(send);
    socket.addEventListener('close', () => queue.disconnect(send));
  };
  client.addEventListener('connect', () => {
    socket.addEventListener('message', () => setTimeout(ready, SETTLE), { once: true });
  });
}
