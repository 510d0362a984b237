// Whether the caller may carry out an action: by its method, and by the objects that only admins may touch.
import { routes } from '../api/schema';
import { forbidden, hasRole } from '../state/session';
import { leaderMissing, networks, tasks, vms, volumes } from '../state/store';
import type { Action } from './action';

/** `subject` is such as "vm/web1". */
export function isAdminOnly(subject = ''): boolean {
  const [kind, name] = subject.split('/');
  if (kind === 'task') return isAdminOnly(tasks.get(name)?.subject);
  if (kind === 'network') return Boolean(networks.get(name)?.spec?.managed?.management);
  return Boolean((kind === 'vm' ? vms : kind === 'volume' ? volumes : undefined)?.get(name)?.spec?.adminOnly);
}

export const reserved = (subject: string) =>
  !hasRole('admin') && isAdminOnly(subject) ? 'This needs the role admin.' : undefined;

export function subjectsOf({ subject, method, request, names }: Action): string[] {
  if (subject) return [subject];
  if (names) return names.map((name) => `vm/${name}`);
  const { path, role } = routes[method];
  const [, kind, field = ''] = /^\/api\/v1\/(\w+)s\/\{(\w+)\}/.exec(path) ?? [];
  if (!kind || role === 'viewer') return [];
  return [`${kind}/${(request as Record<string, string>)[field]}`];
}

/** Why it is not allowed. Of a selection, the cluster refuses the admin-only VMs and changes the others. */
function denied(action: Action): string | undefined {
  const reasons = subjectsOf(action).map(reserved);
  return (reasons.every(Boolean) && reasons[0]) || forbidden(action.method);
}

/** Why it can't be carried out now. */
export const obstacleOf = (action: Action) =>
  denied(action) ||
  (leaderMissing.value && !action.leaderless && 'The cluster has no leader.') ||
  action.obstacle ||
  undefined;
