// Checks command lines that the interface shows against the real `pvc`, without a cluster.
import assert from 'node:assert/strict';
import { PROGRAMS, run } from './cluster';

/** The connection does not exist, so a command that is understood fails when it looks for the connection or a file. */
export async function assertUnderstood(command: string) {
  const env = { PATH: `${PROGRAMS}:${process.env.PATH}`, HOME: '/nonexistent', PVC_CONNECTION: 'no-such-connection' };
  // Without a terminal, the command can't ask for a password.
  const { stderr } = await run('setsid', ['--wait', 'sh', '-c', `(${command}) </dev/null`], {
    env,
    cwd: '.test',
  }).catch((failure) => failure);
  assert.match(stderr, /there is no connection|No such file|terminal/, `${command}\n${stderr}`);
}
