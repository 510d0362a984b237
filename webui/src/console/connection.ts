// What the serial console and the screen have in common: a WebSocket that reconnects.

export interface Viewer {
  /** Called for each new WebSocket, before it is open. */
  attach(socket: WebSocket): void;
  focus(): void;
  ctrlAltDel?(): void;
  dispose(): void;
}

const RETRY = 2000;

/** Returns a function that ends the connection. */
export function connect(path: string, viewer: Viewer, report: (state: string) => void): () => void {
  const ended = new AbortController();
  let socket: WebSocket;
  let timer: ReturnType<typeof setTimeout>;
  function open() {
    socket = new WebSocket(location.origin.replace('http', 'ws') + path, 'pvc.console');
    socket.binaryType = 'arraybuffer';
    socket.addEventListener('open', () => report('connected'), { signal: ended.signal });
    socket.addEventListener(
      'close',
      ({ reason }) => {
        report(reason || 'reconnecting…');
        timer = setTimeout(open, RETRY);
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
