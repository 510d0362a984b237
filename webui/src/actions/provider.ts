// Actions for single sign-on by OpenID Connect.
import { call } from '../api/call';
import { hasStatus } from '../api/error';
import type { GroupRole, ProviderSpec, UserRole } from '../api/schema';
import { word } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Path } from './action';
import { editing } from './conflict';
import { advanced, area, check, type Field, lines, list, required, rows, secret, text } from './field';

/** Groups of directories have "=" in their names. */
function parseRole(row: string, holder: 'GROUP' | 'USER'): GroupRole {
  const [, group, role] = /^(.*\S)\s*=\s*(viewer|operator|admin)$/i.exec(row) ?? [];
  if (!role) throw new Error(`expected ${holder}=viewer, ${holder}=operator or ${holder}=admin`);
  return { group, role: `ROLE_${role.toUpperCase()}` as GroupRole['role'] };
}

function parseUserRole(row: string): UserRole {
  const { group, role } = parseRole(row, 'USER');
  return { user: group, role };
}

const SETTINGS: Field<Path<ProviderSpec>>[] = [
  text('issuer', 'Issuer', '--issuer', { ...required, hint: 'Such as https://id.example.org/realms/main.' }),
  text('clientId', 'Client ID', '--client-id', required),
  lines('roles', 'Group roles', '--role', {
    parse: (typed) => rows(typed).map((row) => parseRole(row, 'GROUP')),
    show: (roles: GroupRole[]) => roles.map(({ group, role }) => `${group}=${word(role, 'ROLE')}`).join('\n'),
    hint: 'One GROUP=ROLE per line. A user gets the highest role of their groups, and no access without one.',
  }),
  lines('userRoles', 'User roles', '--user-role', {
    parse: (typed) => rows(typed).map(parseUserRole),
    show: (roles: UserRole[]) => roles.map(({ user, role }) => `${user}=${word(role, 'ROLE')}`).join('\n'),
    hint: 'One USER=ROLE per line. USER is the claim sub, or a verified mail address.',
  }),
  list('scopes', 'Scopes', '--scope', { ...advanced, hint: 'Default: profile, email and groups, if offered.' }),
  text('nameClaim', 'Name claim', '--name-claim', advanced),
  text('groupsClaim', 'Groups claim', '--groups-claim', { ...advanced, hint: 'Default: groups.' }),
  list('audiences', 'Other audiences', '--audience', advanced),
  text('proxy', 'Proxy', '--proxy', { ...advanced, hint: 'http://HOST:PORT' }),
  check('noUserinfo', 'Use only the claims of the ID token', '--no-userinfo', advanced),
  area('caPem', 'Private CA', () => ['--ca', 'ca.pem'], { ...advanced, hint: 'In PEM format.' }),
];

/** The method replaces all settings, so the present ones are sent too. */
const filled = (spec: ProviderSpec = {}) =>
  SETTINGS.map((field) => {
    const value = spec[field.path as keyof ProviderSpec];
    return { ...field, path: `spec.${field.path}` as const, initial: value ? field.show(value as never) : '' };
  });

async function presentSettings() {
  try {
    return (await call('GetProvider', {})).spec;
  } catch (error) {
    if (!hasStatus(error, 404)) throw error;
  }
}

export const setProvider = (present?: ProviderSpec) =>
  editing(present, presentSettings, (spec) =>
    action(present ? 'Edit provider' : 'Set provider', 'SetProvider', {}, pvc`cluster oidc set`, {
      confirm: present && "Changing the settings ends the sessions of the provider's users.",
      fields: [
        ...filled(spec),
        secret('clientSecret', 'Client secret', () => ['--client-secret-file', 'secret.txt'], {
          required: false,
          hint: present ? 'Empty: unchanged, if issuer and client stay.' : 'Empty: a public client.',
        }),
        ...(present
          ? [check('_public', 'Remove the client secret', () => ['--client-secret-file', '/dev/null'], advanced)]
          : []),
      ],
      run: (request, { values, signal }) =>
        call('SetProvider', values._public ? { ...request, clientSecret: '' } : request, signal),
    }),
  );

export const removeProvider = action('Remove', 'DeleteProvider', {}, pvc`cluster oidc remove`, {
  title: 'Remove the provider',
  confirm: "Its users are signed out, and can't sign in again. Local users and tokens stay.",
  typed: 'remove',
});
