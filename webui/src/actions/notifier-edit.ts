// The form that changes a notifier. Answers lack its secrets, so only the changed fields are sent.
import { call } from '../api/call';
import type { Notifier, NotifierSpec, UpdateNotifierRequest } from '../api/schema';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { type Action, action, type Context, type Path } from './action';
import { editing } from './conflict';
import { advanced, check, type Field, lines } from './field';
import {
  ca,
  format,
  mailServer,
  noTls,
  password,
  proxy,
  recipients,
  sender,
  severity,
  url,
  user,
} from './notifier-fields';

type NotifierField = Field<Path<UpdateNotifierRequest> | `_${string}`>;

const UNCHANGED = 'Empty: unchanged. For another server, enter it again.';
/** The checkboxes that remove a secret, and the fields that they clear. */
const REMOVALS: Record<string, string> = { _noPassword: 'password', _noHeaders: 'headers' };

const removePassword = check('_noPassword', 'Remove the password', '--no-password', advanced);

const MAIL: NotifierField[] = [
  recipients,
  { ...mailServer, hint: `${mailServer.hint} For a custom EHLO name, append /NAME.` },
  severity,
  user,
  password(UNCHANGED),
  sender,
  { ...noTls, flag: (typed) => [typed ? '--no-tls' : '--tls'] },
  ca,
  removePassword,
];

const OVER_HTTP: NotifierField[] = [
  { ...user, ...advanced },
  { ...password(UNCHANGED), ...advanced },
  {
    ...proxy,
    hint: 'http://[USER:PASSWORD@]HOST:PORT. A stored login is not shown, and stays unless you change this.',
  },
  ca,
  lines('headers', 'Headers', () => ['--header', '@header.txt'], {
    ...advanced,
    secret: true,
    hint: 'One "Name: value" per line. Empty: unchanged. For another server, enter them again.',
  }),
  removePassword,
  check('_noHeaders', 'Remove the headers', () => ['--header', ''], advanced),
];

function fieldsOf({ kind, url: server }: NotifierSpec): NotifierField[] {
  if (kind === 'NOTIFIER_KIND_MAIL') return MAIL;
  const newUrl = (option: string): NotifierField => ({
    ...url(option, `Empty: unchanged, at ${server}.`),
    label: 'New URL',
    required: false,
  });
  if (kind === 'NOTIFIER_KIND_HEARTBEAT') return [newUrl('--heartbeat'), ...OVER_HTTP];
  return [newUrl('--webhook'), format, severity, ...OVER_HTTP];
}

async function update(notifier: Notifier, request: UpdateNotifierRequest, context: Context): Promise<Notifier> {
  const paths = new Set(context.changed.map((path) => REMOVALS[path] ?? path));
  return paths.size ? call('UpdateNotifier', { ...request, updateMask: [...paths].join() }, context.signal) : notifier;
}

function editForm(notifier: Notifier): Action {
  const name = nameOf(notifier);
  const spec = notifier.spec ?? {};
  // A webhook's URL is shown without its path, which an edit of that text would lose.
  const shown: NotifierSpec = spec.kind === 'NOTIFIER_KIND_MAIL' ? spec : { ...spec, url: undefined };
  return action('Edit notifier', 'UpdateNotifier', { name }, pvc`notify modify ${name}`, {
    title: `Edit ${name}`,
    current: { spec: shown },
    fields: fieldsOf(spec),
    run: (request, context) => update(notifier, request, context),
  });
}

async function currentNotifier(name: string): Promise<Notifier> {
  const { notifiers = [] } = await call('ListNotifiers', {});
  const notifier = notifiers.find((one) => nameOf(one) === name);
  if (!notifier) throw new Error(`Somebody has removed the notifier ${name} meanwhile.`);
  return notifier;
}

export const editNotifier = (notifier: Notifier): Action =>
  editing(notifier, () => currentNotifier(nameOf(notifier)), editForm);
