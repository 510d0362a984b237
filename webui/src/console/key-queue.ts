// Sends input to a guest in its order, and holds it while the connection is made.
// What must never happen here: old input reaches a guest that shows something else by now.

/** In milliseconds. Input that has waited longer for a connection is dropped. */
export const HOLD = 10_000;

export interface QueueState {
  waiting: number;
  /** Input was lost since the last that was typed. */
  dropped: boolean;
}

export class KeyQueue<T> {
  private items: { input: T; pause: number }[] = [];
  private send?: (input: T) => void;
  private pausing?: ReturnType<typeof setTimeout>;
  private holding?: ReturnType<typeof setTimeout>;
  private dropped = false;

  constructor(
    private report: (state: QueueState) => void,
    private hold = HOLD,
  ) {}

  /** `pause` gives the milliseconds until the next input may follow. */
  push(inputs: T[], pause: (input: T) => number = () => 0) {
    if (this.send) this.dropped = false;
    this.items.push(...inputs.map((input) => ({ input, pause: pause(input) })));
    this.work();
  }

  /** Undefined: the connection is gone. */
  connect(send: ((input: T) => void) | undefined) {
    this.send = send;
    this.work();
  }

  /** The end of an old connection can come after the next has begun. */
  disconnect(send: (input: T) => void) {
    if (this.send === send) this.connect(undefined);
  }

  clear() {
    this.items = [];
    this.work();
  }

  private work() {
    while (this.send && !this.pausing) {
      const item = this.items.shift();
      if (!item) break;
      this.send(item.input);
      if (!item.pause) continue;
      this.pausing = setTimeout(() => {
        this.pausing = undefined;
        this.work();
      }, item.pause);
    }
    if (this.send || !this.items.length) {
      clearTimeout(this.holding);
      this.holding = undefined;
    } else {
      this.holding ??= setTimeout(() => {
        this.dropped = true;
        this.clear();
      }, this.hold);
    }
    this.report({ waiting: this.items.length, dropped: this.dropped });
  }
}
