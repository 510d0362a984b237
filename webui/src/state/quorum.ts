// Which coordinators are missing while there is no quorum. The stored states of nodes can't say that.
import { signal } from '@preact/signals';
import type { Quorum } from '../api/schema';

/** Undefined: there is a quorum, or nothing is known. */
export const outage = signal<Quorum | undefined>(undefined);
export const isMissing = (node = '') => outage.value?.missing?.includes(node) ?? false;
