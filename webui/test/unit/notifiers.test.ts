// What the form for changing a notifier sends, and what it keeps.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import type { Values } from '../../src/actions/action';
import { buildCommand, initialValues } from '../../src/actions/form';
import { editNotifier } from '../../src/actions/notifier-edit';
import { perform } from '../../src/actions/perform';
import type { Notifier } from '../../src/api/schema';

const chat: Notifier = {
  meta: { name: 'chat' },
  spec: {
    kind: 'NOTIFIER_KIND_JSON',
    severity: 'SEVERITY_WARNING',
    url: 'https://chat.test',
    proxy: 'http://proxy.test:80',
  },
};
const mail: Notifier = {
  meta: { name: 'mail' },
  spec: { kind: 'NOTIFIER_KIND_MAIL', url: 'smtp://mail.test:25', to: ['ops@mail.test'], user: 'pvc' },
};

/** The bodies of the requests that change something, and the command. */
async function save(context: TestContext, notifier: Notifier, typed: Values): Promise<[unknown[], string]> {
  const bodies: unknown[] = [];
  context.mock.method(globalThis, 'fetch', async (_url: string, { body }: { body?: string }) => {
    if (body) bodies.push(JSON.parse(body));
    return new Response(JSON.stringify({ notifiers: [chat, mail] }));
  });
  const form = editNotifier(notifier);
  const values: Values = { ...initialValues(form), ...typed };
  await perform(form, { values, progress() {} });
  return [bodies, buildCommand(form, values)];
}

test('secrets that are not typed again are not sent', async (context) => {
  assert.equal(initialValues(editNotifier(chat))['spec.url'], '');
  assert.deepEqual(await save(context, chat, { 'spec.severity': 'critical' }), [
    [{ spec: { severity: 'SEVERITY_CRITICAL' }, updateMask: 'spec.severity' }],
    'pvc notify modify chat --severity critical',
  ]);
});

test('new secrets are sent, and are not in the command', async (context) => {
  const spec = { url: 'https://chat.test/hush', proxy: 'http://ada:hush@proxy.test:80' };
  assert.deepEqual(await save(context, chat, { 'spec.url': spec.url, password: 'hush', 'spec.proxy': spec.proxy }), [
    [{ spec, password: 'hush', updateMask: 'spec.url,password,spec.proxy' }],
    'pvc notify modify chat --webhook @url.txt --password-file password.txt --proxy @proxy.txt',
  ]);
});

test('a login is removed', async (context) => {
  assert.deepEqual(await save(context, mail, { 'spec.user': '', 'spec.noTls': 'true', _noPassword: 'true' }), [
    [{ spec: { user: '', noTls: true }, updateMask: 'spec.user,spec.noTls,password' }],
    "pvc notify modify mail --user '' --no-tls --no-password",
  ]);
});

test('an unchanged form sends nothing', async (context) => {
  assert.deepEqual((await save(context, mail, {}))[0], []);
});
