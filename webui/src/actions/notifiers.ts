// Actions for notifiers, which send faults and incidents by mail or webhook.
import { pvc } from '../text/shell';
import { action } from './action';
import { advanced, area, check, enumeration, list, named, required, secret, text } from './field';

const severity = enumeration('SEVERITY', 'warning critical')('spec.severity', 'Minimum severity', '--severity', {
  hint: 'Default: warning.',
});
const user = text('spec.user', 'User', '--user');
const password = (hint?: string) =>
  secret('password', 'Password', () => ['--password-file', 'password.txt'], { required: false, hint });
const ca = area('spec.caPem', 'Private CA', () => ['--ca', 'ca.pem'], { ...advanced, hint: 'In PEM format.' });

/** Such a URL is often the only secret, so it is not in the command. */
const url = (option: string, hint: string) =>
  text('spec.url', 'URL', () => [option, '@url.txt'], { ...required, secret: true, hint });
const OVER_HTTP = [
  ...[user, password('Without a user, it is sent as a bearer token.')].map((field) => ({ ...field, ...advanced })),
  text('spec.proxy', 'Proxy', '--proxy', { ...advanced, hint: 'http://HOST:PORT' }),
  ca,
];

export const addNotifier = {
  mail: action('Add mail', 'CreateNotifier', { spec: { kind: 'NOTIFIER_KIND_MAIL' } }, pvc`notify add`, {
    title: 'Add a notifier by mail',
    fields: [
      named('name'),
      list('spec.to', 'Recipients', '--mail', required),
      text('spec.url', 'Mail server', '--smtp', { ...required, hint: 'HOST:PORT with STARTTLS, or smtps://HOST.' }),
      severity,
      user,
      password(),
      text('spec.from', 'Sender', '--from', { ...advanced, hint: 'Default: the first recipient.' }),
      check('spec.noTls', 'Send without TLS. No password can be used then', '--no-tls', advanced),
      ca,
    ],
  }),
  webhook: action('Add webhook', 'CreateNotifier', { spec: { kind: 'NOTIFIER_KIND_JSON' } }, pvc`notify add`, {
    fields: [
      named('name'),
      url('--webhook', 'Only its server is shown afterwards.'),
      enumeration('NOTIFIER_KIND', 'json text')('spec.kind', 'Format', '--format', {
        ...required,
        hint: 'json: Slack, Mattermost. text: ntfy.',
      }),
      severity,
      ...OVER_HTTP,
    ],
  }),
  heartbeat: action('Add heartbeat', 'CreateNotifier', { spec: { kind: 'NOTIFIER_KIND_HEARTBEAT' } }, pvc`notify add`, {
    confirm:
      'Have an external service raise an alarm when the requests stop. A site that is down cannot report that itself.',
    fields: [named('name'), url('--heartbeat', 'It gets a request each minute.'), ...OVER_HTTP],
  }),
};

export const notifierActions = (name: string) => ({
  test: action('Send a test', 'TestNotifier', { name }, pvc`notify test ${name}`, {
    confirm: `The leader sends a test message through ${name}.`,
    result: () => 'The server has accepted the test message.',
  }),
  remove: action('Remove', 'DeleteNotifier', { name }, pvc`notify remove ${name}`, {
    confirm: `${name} is removed, with its queued messages.`,
  }),
});
