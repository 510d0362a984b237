// The order of firewall rules, and the rules that no packet reaches because an earlier one matches everything.
import type { AclDirection, AclRule } from '../api/schema';

/** As the cluster spaces the rules that are added one by one. */
const GAP = 10;
const RAW_VERDICT = /^\s*(counter\s+)?(accept|drop|reject)\s*$/;

function compareRules(first: AclRule, second: AclRule): number {
  return (first.order ?? 0) - (second.order ?? 0) || ((first.name ?? '') < (second.name ?? '') ? -1 : 1);
}

/** The rules of one direction, in the order in which they are checked. */
export const rulesInOrder = (acl: AclRule[], direction?: AclDirection): AclRule[] =>
  acl.filter((rule) => rule.direction === direction).sort(compareRules);

function matchesEverything({ raw, protocol, sources, destinations }: AclRule): boolean {
  if (raw) return RAW_VERDICT.test(raw);
  const isAnyProtocol = !protocol || protocol === 'ACL_PROTOCOL_ANY' || protocol === 'ACL_PROTOCOL_UNSPECIFIED';
  return isAnyProtocol && !sources?.length && !destinations?.length;
}

/** The first rule of a direction that matches everything. */
export const catchAllOf = (acl: AclRule[], direction?: AclDirection): AclRule | undefined =>
  rulesInOrder(acl, direction).find(matchesEverything);

/** Whether `rule` is checked after `other`. Without an order, it is added last. */
export const comesAfter = (rule: AclRule, other: AclRule): boolean =>
  rule.name !== other.name && (rule.order === undefined || compareRules(other, rule) < 0);

/** An order just before the rule that matches everything. Undefined: there is no such rule, or no lower order. */
export function orderBeforeCatchAll(acl: AclRule[], direction?: AclDirection): number | undefined {
  const limit = catchAllOf(acl, direction)?.order;
  if (!limit) return undefined;
  const orders = rulesInOrder(acl, direction).map((rule) => rule.order ?? 0);
  const previous = Math.max(0, ...orders.filter((order) => order < limit));
  return Math.min(previous + GAP, Math.floor((previous + limit) / 2));
}
