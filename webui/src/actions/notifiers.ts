// Actions for notifiers, which send faults and incidents by mail or webhook.
import type { Notifier } from '../api/schema';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { type Action, action } from './action';
import { advanced, named } from './field';
import { editNotifier } from './notifier-edit';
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

const OVER_HTTP = [
  ...[user, password('Without a user, it is sent as a bearer token.')].map((field) => ({ ...field, ...advanced })),
  proxy,
  ca,
];

export const addNotifier = {
  mail: action('Add mail', 'CreateNotifier', { spec: { kind: 'NOTIFIER_KIND_MAIL' } }, pvc`notify add`, {
    title: 'Add a mail notifier',
    fields: [named('name'), recipients, mailServer, severity, user, password(), sender, noTls, ca],
  }),
  webhook: action('Add webhook', 'CreateNotifier', { spec: { kind: 'NOTIFIER_KIND_JSON' } }, pvc`notify add`, {
    fields: [named('name'), url('--webhook', 'Only its server is shown afterwards.'), format, severity, ...OVER_HTTP],
  }),
  heartbeat: action('Add heartbeat', 'CreateNotifier', { spec: { kind: 'NOTIFIER_KIND_HEARTBEAT' } }, pvc`notify add`, {
    confirm:
      'Have an external service raise an alarm when the requests stop. A site that is down cannot report that itself.',
    fields: [named('name'), url('--heartbeat', 'It gets a request each minute.'), ...OVER_HTTP],
  }),
};

export function notifierActions(notifier: Notifier): Record<string, Action> {
  const name = nameOf(notifier);
  return {
    edit: editNotifier(notifier),
    test: action('Send a test', 'TestNotifier', { name }, pvc`notify test ${name}`, {
      confirm: `The leader sends a test message through ${name}.`,
      result: () => 'The server has accepted the test message.',
    }),
    remove: action('Remove', 'DeleteNotifier', { name }, pvc`notify remove ${name}`, {
      confirm: `${name} is removed, with its queued messages.`,
    }),
  };
}
