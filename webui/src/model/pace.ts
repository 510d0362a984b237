// Estimates the remaining time of a transfer from its recent speed.
import type { Amount } from '../actions/action';

/** In milliseconds. */
const WINDOW = 20_000;
const SPAN_MIN = 1000;

export class Pace {
  private samples: { time: number; done: number }[] = [];

  /** Undefined: it is too early to tell. */
  secondsLeft({ done, total }: Amount, time: number): number | undefined {
    // The next file has begun, or a node has gone back to its checkpoint.
    if (done < (this.samples.at(-1)?.done ?? 0)) this.samples = [];
    this.samples.push({ time, done });
    while (time - (this.samples[1]?.time ?? time) > WINDOW) this.samples.shift();
    const [first] = this.samples;
    if (!first || !total || time - first.time < SPAN_MIN || done === first.done) return undefined;
    return ((total - done) * (time - first.time)) / (done - first.done) / 1000;
  }
}
