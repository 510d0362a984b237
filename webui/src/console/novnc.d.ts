// The part of noVNC that is used. The package has no types.
declare module '@novnc/novnc' {
  export default class RFB extends EventTarget {
    constructor(parent: HTMLElement, socket: WebSocket);
    scaleViewport: boolean;
    focusOnClick: boolean;
    background: string;
  }
}
