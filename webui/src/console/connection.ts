// What the serial console and the screen have in common: their WebSocket.

export interface Viewer {
  /** Called for each new WebSocket, before it is open. */
  attach(socket: WebSocket): void;
  focus(): void;
  ctrlAltDel?(): void;
  dispose(): void;
}

const RETRY = 2000;

/**
 * Tries until the WebSocket opens. If it closes later, it stays closed: another user may have taken the console over.
 * Returns a function that ends the connection.
 */
export function connect(path: string, viewer: Viewer, report: (state: string) => void): () => void {
  const ended = new AbortController();
  let socket: WebSocket;
  let timer: ReturnType<typeof setTimeout>;
  function open() {
    let wasOpen = false;
    socket = new WebSocket(location.origin.replace('http', 'ws') + path, 'pvc.console');
    socket.binaryType = 'arraybuffer';
    socket.addEventListener(
      'open',
      () => {
        wasOpen = true;
        report('connected');
      },
      { signal: ended.signal },
    );
    socket.addEventListener(
      'close',
      ({ reason }) => {
        if (wasOpen) report(reason ? `closed: ${reason}` : 'closed');
        else timer = setTimeout(open, RETRY);
      },
      { signal: ended.signal },
    );
    viewer.attach(socket);
  }
  report('connecting…');
  open();
  return () => {
    ended.abort();
    clearTimeout(timer);
    socket.close();
  };
}
