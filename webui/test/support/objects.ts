// Carries out the interface's actions without a browser, and creates the objects that the pages show.
import assert from 'node:assert/strict';
import { accessActions } from '../../src/actions/access';
import type { Action, Values } from '../../src/actions/action';
import { editCluster } from '../../src/actions/cluster';
import { buildCommand, initialValues, withValue } from '../../src/actions/form';
import { createNetwork, reserve } from '../../src/actions/networks';
import { perform } from '../../src/actions/perform';
import { createAffinity, firewallActions } from '../../src/actions/rules';
import { createProfile } from '../../src/actions/vm-create';
import { finish } from '../../src/api/call';
import type { Task } from '../../src/api/schema';
import { BOOT } from './cluster';
import { assertUnderstood } from './commands';

/** If a page took this for HTML, it would have an element with the id "markup". */
export const MARKUP = `<img id="markup" src=x onerror='alert(1)'>`;
export const PASSWORD = 'correct horse battery';

/** Fills the form by its labels, checks the command, sends the request, and waits for its task. */
export async function act(given: Action, byLabel: Values = {}) {
  // A page opens the form with the present object.
  const { latest } = given;
  const action = latest ? { ...(await latest()), latest } : given;
  let values = initialValues(action);
  for (const [label, text] of Object.entries(byLabel)) {
    const field = action.fields?.find((one) => one.label === label);
    assert.ok(field, `${action.label} has no field ${label}`);
    values = withValue(action, values, field.path, text);
  }
  await assertUnderstood(buildCommand(action, values));
  const answer = (await perform(action, { values, progress() {} })) as Task | undefined;
  if (answer?.state?.startsWith('TASK_STATE')) await finish(answer);
}

export async function createObjects(description: string) {
  await act(editCluster(), { Name: description });
  await act(accessActions.addUser, { Name: 'ada', Role: 'admin', 'New password': PASSWORD, Description: description });
  await act(accessActions.addUser, { Name: 'vera', 'New password': PASSWORD });
  await act(createNetwork.managed, {
    Number: '1001',
    Name: 'lan',
    'DNS domain': 'lan.test',
    'IPv4 subnet': '10.1.0.0/24',
    'IPv4 gateway': '10.1.0.1',
    'DHCP range': '10.1.0.100-10.1.0.199',
    'Lease time': '1h',
  });
  await act(reserve('1001'), { Hostname: 'printer', 'MAC address': '52:54:00:00:00:07', 'IPv4 address': '10.1.0.7' });
  await act(firewallActions({ meta: { name: '1001' } }).add, {
    Name: 'web',
    Action: 'accept',
    Protocol: 'tcp',
    Ports: '80, 8000-8080',
    Description: description,
  });
  await act(createAffinity, { Name: 'spread', 'Or all VMs with this tag': 'web', Strength: 'should' });
  await act(createProfile, {
    Name: 'tiny',
    Description: description,
    vCPUs: '1',
    Memory: '160M',
    Network: '1001',
    Kernel: BOOT.kernel,
    Initrd: BOOT.initrd,
    'Kernel command line': BOOT.cmdline,
  });
}
