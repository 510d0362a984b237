// An affinity rule in words.
import type { RuleSpec } from '../api/schema';
import { some, word } from './format';

/** "must run apart", "should not run on hv1" */
export function affinityText({ strength, kind, nodes = [] }: RuleSpec = {}): string {
  const must = word(strength, 'RULE_STRENGTH');
  if (kind === 'RULE_KIND_ON_NODES') return `${must} run on ${some(nodes)}`;
  if (kind === 'RULE_KIND_NOT_ON_NODES') return `${must} not run on ${some(nodes)}`;
  return `${must} run ${word(kind, 'RULE_KIND')}`;
}
