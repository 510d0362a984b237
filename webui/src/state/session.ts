// Signing in and out, and what the caller's role allows.
import { caller, type Method } from '../api/call';
import { fetchOk } from '../api/error';
import { routes } from '../api/schema';
import { word } from '../text/format';

const SESSION = '/api/v1/session';
const ROLES = ['viewer', 'operator', 'admin'];

export const hasRole = (role: string) => ROLES.indexOf(word(caller.value?.role, 'ROLE')) >= ROLES.indexOf(role);

/** Why the caller may not use a method. Undefined: it is allowed. */
export function forbidden(method: Method): string | undefined {
  const { role } = routes[method];
  return hasRole(role) ? undefined : `This needs the role ${role}.`;
}

export async function signIn(credentials: { token: string } | { name: string; password: string }) {
  const response = await fetchOk(SESSION, {
    method: 'POST',
    headers: { 'Content-Type': 'application/json' },
    body: JSON.stringify(credentials),
  });
  caller.value = await response.json();
}

export async function signOut() {
  await fetchOk(SESSION, { method: 'DELETE' });
  // Loading the page again removes the cluster's data from memory.
  location.assign('/');
}
