// Why the cluster could not fence a node by itself.
import type { FenceBlocker, NodeFailure } from '../api/schema';

const TEXTS: Partial<Record<FenceBlocker, string>> = {
  FENCE_BLOCKER_QUORUM: 'needed for quorum',
  FENCE_BLOCKER_DISARMED: 'recovery is disabled',
  FENCE_BLOCKER_NO_BMC: 'no BMC',
  FENCE_BLOCKER_BMC_FAULT: 'its BMC has a fault',
};

export const blockerOf = (failure?: NodeFailure) => failure?.blocker && TEXTS[failure.blocker];
