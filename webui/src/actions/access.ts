// Actions for users, tokens and certificates.
import { call, endSession } from '../api/call';
import type { Certificate, CreateTokenResponse, User } from '../api/schema';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { action } from './action';
import { editing } from './conflict';
import { area, check, enumeration, NO_FLAG, named, required, secret, text, time } from './field';
import { FieldError } from './form';

export const SIGNING_REQUEST =
  'openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout node.key -subj /CN=admin';

const role = enumeration('ROLE', 'viewer operator admin')('role', 'Role', '--role', { ...required, initial: 'viewer' });
const description = text('description', 'Description', '--description', { cleared: '' });
const revokesApiVms = {
  hint: 'If they have deployed the API VMs, this ends the web interface. Run pvc api deploy yourself first.',
};
const password = secret('password', 'New password', NO_FLAG, { hint: 'At least 10 characters.' });
const repeated = secret('_repeated', 'Repeat the new password', NO_FLAG);
const lifetime = time('lifetimeSeconds', 'Valid for', '--expires');
const shownOnce = {
  confirm: 'The token is shown only once. Copy it before you close this dialog.',
  result: (answer: CreateTokenResponse) => answer.secret ?? '',
};

export const accessActions = {
  addUser: action('Add user', 'CreateUser', {}, pvc`user add`, {
    fields: [named('name'), role, password, description],
  }),
  password: action('Change my password', 'ChangePassword', {}, pvc`user password`, {
    confirm: 'All your sessions end. You then sign in with the new password.',
    fields: [secret('oldPassword', 'Old password', NO_FLAG), password, repeated],
    async run(request, { values, signal }) {
      if (values._repeated !== request.password) throw new FieldError(repeated, 'the two passwords differ');
      const user = await call('ChangePassword', request, signal);
      endSession('the password was changed');
      return user;
    },
  }),
  apiToken: action('Create API token', 'CreateApiToken', {}, pvc`token create`, {
    ...shownOnce,
    fields: [named('name'), role, lifetime, description],
  }),
  joinToken: action('Create join token', 'CreateJoinToken', {}, pvc`token join`, {
    ...shownOnce,
    fields: [text('node', 'Only for this node', '--node'), lifetime],
  }),
  certificate: action('Sign certificate', 'CreateCertificate', {}, pvc`certificate create --out credentials`, {
    confirm:
      'The certificate has the role admin. A pvc connection needs a directory with your key as node.key, and the two files that you get here.',
    fields: [
      named('name'),
      lifetime,
      area('csrPem', 'Signing request', NO_FLAG, { ...required, hint: `The output of: ${SIGNING_REQUEST}` }),
    ],
    result: ({ certificatePem = '', caPem = '' }) => ({ 'node.pem': certificatePem, 'ca.pem': caPem }),
  }),
};

export function userActions(user: User) {
  const name = nameOf(user);
  const fetch = async () => (await call('ListUsers', {})).users?.find((one) => nameOf(one) === name) ?? user;
  return {
    edit: editing(user, fetch, (current) =>
      action('Edit user', 'UpdateUser', { name }, pvc`user modify ${name}`, {
        title: `Edit ${name}`,
        current,
        fields: [role, description, check('disabled', 'Disabled', (on) => [on ? '--disable' : '--enable'])],
      }),
    ),
    password: action('Set password', 'UpdateUser', { name }, pvc`user modify ${name} --password`, {
      confirm: `The sessions of ${name} end.`,
      fields: [password],
    }),
    remove: action('Remove', 'DeleteUser', { name }, pvc`user remove ${name}`, {
      confirm: `${name} is signed out and can no longer sign in.`,
      fields: [
        check(
          'made',
          'Also revoke the tokens and certificates that this user has created',
          '--revoke-issued',
          revokesApiVms,
        ),
      ],
    }),
  };
}

export const revokeToken = (name: string) =>
  action('Revoke', 'RevokeToken', { name }, pvc`token revoke ${name}`, {
    confirm: `The token ${name} is rejected from now on.`,
  });

export const certificateActions = ({ identity, serial }: Certificate) => ({
  revoke: action('Revoke', 'RevokeCertificate', { serial }, pvc`certificate revoke ${serial}`, {
    confirm: `This certificate of ${identity} is rejected from now on.`,
    typed: identity,
  }),
  revokeAll: action(
    'Revoke all for this identity',
    'RevokeCertificate',
    { identity },
    pvc`certificate revoke ${identity}`,
    {
      confirm: `All certificates of ${identity} are rejected from now on.`,
      typed: identity,
      fields: [
        check('made', 'Also revoke the tokens and certificates that it has created', '--revoke-issued', revokesApiVms),
      ],
    },
  ),
});
