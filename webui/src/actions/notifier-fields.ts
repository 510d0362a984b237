// The fields that the forms for adding and for changing a notifier share.
import { advanced, area, check, enumeration, list, required, secret, text } from './field';

export const severity = enumeration('SEVERITY', 'warning critical')('spec.severity', 'Minimum severity', '--severity', {
  cleared: 'warning',
  hint: 'Default: warning.',
});
export const user = text('spec.user', 'User', '--user', { cleared: '' });
export const password = (hint?: string) =>
  secret('password', 'Password', () => ['--password-file', 'password.txt'], { required: false, hint });
export const ca = area('spec.caPem', 'Private CA', (pem) => ['--ca', pem ? 'ca.pem' : '/dev/null'], {
  ...advanced,
  hint: 'In PEM format.',
});

export const recipients = list('spec.to', 'Recipients', '--mail', required);
export const mailServer = text('spec.url', 'Mail server', '--smtp', {
  ...required,
  hint: 'HOST:PORT with STARTTLS, or smtps://HOST.',
});
export const sender = text('spec.from', 'Sender', '--from', {
  ...advanced,
  cleared: '',
  hint: 'Default: the first recipient.',
});
export const noTls = check('spec.noTls', 'Send without TLS. No password can be used then', '--no-tls', advanced);

/** Such a URL is often the only secret, so it is not in the command. */
export const url = (option: string, hint: string) =>
  text('spec.url', 'URL', () => [option, '@url.txt'], { ...required, secret: true, hint });
export const format = enumeration('NOTIFIER_KIND', 'json text')('spec.kind', 'Format', '--format', {
  ...required,
  hint: 'json: Slack, Mattermost. text: ntfy.',
});
/** With a login, it is a secret too. */
export const proxy = text('spec.proxy', 'Proxy', (typed) => ['--proxy', typed.includes('@') ? '@proxy.txt' : typed], {
  ...advanced,
  secret: true,
  hint: 'http://HOST:PORT',
});
