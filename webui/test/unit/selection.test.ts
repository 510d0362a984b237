// Snapshots and backups of a selection of VMs.
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import type { Action, Values } from '../../src/actions/action';
import { backUp } from '../../src/actions/backups';
import { buildCommand } from '../../src/actions/form';
import { perform } from '../../src/actions/perform';
import { snapshotVms } from '../../src/actions/snapshots';
import type { Repository } from '../../src/api/schema';

const repository = (name: string): Repository => ({ meta: { name }, status: { id: name } });

/** The path and the body of each request. */
async function requestsOf(context: TestContext, action: Action, values: Values): Promise<[string, unknown][]> {
  const requests: [string, unknown][] = [];
  context.mock.method(globalThis, 'fetch', async (url: string, { body }: { body: string }) => {
    requests.push([url, JSON.parse(body)]);
    return new Response('{}');
  });
  await perform(action, { values, progress() {} });
  return requests;
}

test('each selected VM gets a snapshot', async (context) => {
  const action = snapshotVms(['a', 'b']);
  const values: Values = { snapshot: 'clean' };
  assert.deepEqual(await requestsOf(context, action, values), [
    ['/api/v1/vms/a/snapshots', values],
    ['/api/v1/vms/b/snapshots', values],
  ]);
  assert.equal(buildCommand(action, values), "printf '%s\\n' a b | xargs -I{} pvc vm snapshot add {} clean");
  assert.equal(buildCommand(snapshotVms(['a']), values), 'pvc vm snapshot add a clean');
});

test('each selected VM is backed up to the chosen repository', async (context) => {
  const action = backUp(['a', 'b'], [repository('near'), repository('far')]);
  assert.deepEqual(
    (await requestsOf(context, action, { repository: 'far' })).map(([, body]) => body),
    [
      { repository: 'far', subject: 'vm/a' },
      { repository: 'far', subject: 'vm/b' },
    ],
  );
});

test('a backup is refused for the lack of a repository only when that is known', async (context) => {
  context.mock.method(globalThis, 'fetch', async () => new Response('{}'));
  const action = backUp(['a', 'b']);
  assert.ok(!action.obstacle);
  assert.match(String((await action.prepare?.())?.obstacle), /no repository/);
});
