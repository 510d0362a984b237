// Follows the watch of all objects, and resumes it after interruptions without losing a change.
import { hasRule } from './error';
import { dataOf, events } from './events';
import type { ObjectChange } from './schema';
import { pause } from './streams';

export interface Listener {
  /** A full list begins. Objects that have not come by the next bookmark no longer exist. */
  listing(): void;
  change(change: ObjectChange): void;
  connected(): void;
  interrupted(error: unknown): void;
}

/** The gateway sends a comment every 15 seconds. */
const SILENCE_MAX = 35_000;
/** A resumed watch may have nothing to say. It counts as connected if it has not failed after this time. */
const QUIET_START = 3000;
const DELAY_MAX = 5000;

export class Watch {
  /** All changes up to this revision have arrived. 0: a full list is needed. */
  private complete = 0;

  constructor(
    private listener: Listener,
    private firstDelay = 500,
    private source = events,
  ) {}

  /** The next connection begins with a full list. */
  forget() {
    this.complete = 0;
  }

  /** Runs until `stop` is aborted. A later call continues from there. */
  async follow(stop: AbortSignal) {
    let delay = this.firstDelay;
    while (!stop.aborted) {
      const before = this.complete;
      const error = await this.read(stop).catch((thrown: unknown) => thrown);
      if (stop.aborted) return;
      if (hasRule(error, 'compacted')) this.forget();
      this.listener.interrupted(error);
      delay = before === this.complete ? Math.min(delay * 2, DELAY_MAX) : this.firstDelay;
      await pause(delay * (0.5 + Math.random() / 2));
    }
  }

  private async read(stop: AbortSignal) {
    const connection = new AbortController();
    const close = () => connection.abort();
    stop.addEventListener('abort', close);
    let quiet: ReturnType<typeof setTimeout> | undefined;
    let timer = setTimeout(close, SILENCE_MAX);
    try {
      let isOpen = false;
      for await (const frames of this.source(`/api/v1/watch?startRevision=${this.complete}`, connection.signal)) {
        if (stop.aborted) return;
        if (!isOpen && !this.complete) this.listener.listing();
        else if (!isOpen) quiet = setTimeout(() => this.listener.connected(), QUIET_START);
        isOpen = true;
        clearTimeout(timer);
        timer = setTimeout(close, SILENCE_MAX);
        for (const frame of frames) this.receive(frame);
        // A failure can be the first message, so an open stream alone proves nothing.
        if (frames.length) this.listener.connected();
      }
    } finally {
      clearTimeout(quiet);
      clearTimeout(timer);
      stop.removeEventListener('abort', close);
      close();
    }
  }

  private receive(frame: string) {
    const change = dataOf<ObjectChange>(frame);
    if (!change) return;
    const revision = Number(change.revision ?? 0);
    if (change.kind === 'CHANGE_KIND_BOOKMARK') this.complete = revision;
    // More changes with the same revision may follow.
    else if (this.complete) this.complete = Math.max(this.complete, revision - 1);
    this.listener.change(change);
  }
}
