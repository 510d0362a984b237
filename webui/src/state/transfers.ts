// Uploads and downloads that go on after their dialog has closed. They end with the tab.
import { signal } from '@preact/signals';
import type { Amount } from '../actions/action';
import { asError } from '../api/error';
import { Pace } from '../model/pace';

export interface Transfer {
  title: string;
  text: string;
  amount?: Amount;
  secondsLeft?: number;
  stop: AbortController;
  /** How it has ended. */
  error?: Error;
  page?: string;
}

export const transfers = signal<Transfer[]>([]);
export const isActive = (transfer: Transfer) => !transfer.error && !transfer.page;

export function dismiss({ stop }: Pick<Transfer, 'stop'>) {
  transfers.value = transfers.value.filter((one) => one.stop !== stop);
}

/** `work` may give a page with its result. Returns the function that reports progress. */
export function addTransfer(title: string, stop: AbortController, work: Promise<string | undefined>) {
  const pace = new Pace();
  const update = (news: Partial<Transfer>) => {
    transfers.value = transfers.value.map((one) => (one.stop === stop ? { ...one, ...news } : one));
  };
  transfers.value = [...transfers.value, { title, text: '', stop }];
  work.then(
    (page) => (page ? update({ page }) : dismiss({ stop })),
    (error) => (stop.signal.aborted ? dismiss({ stop }) : update({ error: asError(error) })),
  );
  return (text: string, amount?: Amount) =>
    update({ text, amount, secondsLeft: amount && pace.secondsLeft(amount, performance.now()) });
}

addEventListener('beforeunload', (event) => {
  if (transfers.value.some(isActive)) event.preventDefault();
});
