// The part of noVNC that is used. The package has no types.
declare module '@novnc/novnc' {
  export default class RFB {
    constructor(parent: HTMLElement, socket: WebSocket);
    scaleViewport: boolean;
    background: string;
    focus(): void;
    sendCtrlAltDel(): void;
  }
}
