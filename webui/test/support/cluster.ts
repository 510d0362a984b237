// A real local cluster for one test run. It is removed when the process ends.
import { execFile, spawnSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { pause } from '../../src/api/streams';

export const PATIENCE = 120_000;
export const PROGRAMS = resolve(process.env.PVC_PROGRAMS ?? '../target/debug');
export const run = promisify(execFile);

const GUEST = '/var/lib/pvc/volumes/shared/guest';
export const BOOT = { kernel: `${GUEST}/vmlinuz`, initrd: `${GUEST}/initramfs.cpio`, cmdline: 'console=ttyS0 quiet' };

/** Repeats a check until it no longer throws. */
export async function eventually<T>(check: () => Promise<T>): Promise<T> {
  const deadline = Date.now() + PATIENCE;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await pause(250);
  }
}

/** Afterwards, the interface's own API calls work in this process too, as an administrator. */
export async function startCluster() {
  const name = `w${process.pid}`;
  const folder = mkdtempSync(join(tmpdir(), 'pvc-web-'));
  chmodSync(folder, 0o755);
  const options = { env: { PATH: process.env.PATH, HOME: folder }, timeout: 3 * PATIENCE };
  const common = ['--name', name, '--state', folder];
  const local = async (...words: string[]) =>
    (await run(`${PROGRAMS}/pvc-local`, [...common, ...words], options)).stdout.trim();
  const pvc = async (...words: string[]) => (await run(`${PROGRAMS}/pvc`, words, options)).stdout;
  process.on('exit', () => {
    const { status, stderr } = spawnSync(`${PROGRAMS}/pvc-local`, [...common, 'down'], options);
    if (status !== 0) throw new Error(`The cluster in ${folder} was not removed: ${stderr}`);
    rmSync(folder, { recursive: true, force: true });
  });
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => process.exit(1));

  await local('up');
  await local('guest', 'build', join(folder, name, 'shared/guest'));
  const link = await local('web', '--webui', resolve('dist'), '--port', '0');
  const [origin = '', token = ''] = link.split('/#token=');
  const direct = fetch;
  globalThis.fetch = (path, init) => {
    const headers = new Headers(init?.headers);
    headers.set('Authorization', `Bearer ${token}`);
    return direct(origin + path, { ...init, headers });
  };
  return { local, pvc, link, origin, token, state: join(folder, name) };
}

export type Cluster = Awaited<ReturnType<typeof startCluster>>;
