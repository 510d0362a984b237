// A real local cluster for one test. It is removed when the test or the process ends.
import assert from 'node:assert/strict';
import { execFile, spawnSync } from 'node:child_process';
import { chmodSync, cpSync, existsSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import type { TestContext } from 'node:test';
import { promisify } from 'node:util';
import { pause } from '../../src/api/streams';

/** How long a test waits for anything. Only a failing test waits so long. */
export const PATIENCE = Number(process.env.PVC_TEST_PATIENCE ?? 180) * 1000;
export const PROGRAMS = resolve(process.env.PVC_PROGRAMS ?? '../target/debug');
export const run = promisify(execFile);

const BUILT_GUEST = process.env.PVC_GUEST ?? '../target/guest';
const GUEST = '/var/lib/pvc/volumes/shared/guest';
export const BOOT = { kernel: `${GUEST}/vmlinuz`, initrd: `${GUEST}/initramfs.cpio`, cmdline: 'console=ttyS0 quiet' };

/** A directory for a repository, as the hosts see it. It is `shared/vault` in the cluster's state. */
export const VAULT = '/var/lib/pvc/volumes/shared/vault';

const direct = fetch;
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => process.exit(1));

/** Repeats a check until it no longer throws. The check must only read: a repeated action would hide its failure. */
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

/** pytest names the directory, and removes it if the test passes. */
function keepLogs(hosts: string) {
  const kept = process.env.PVC_TEST_LOGS;
  if (!kept || !existsSync(hosts)) return;
  for (const host of readdirSync(hosts)) {
    const logs = join(hosts, host, 'var-log-pvc');
    if (existsSync(logs)) cpSync(logs, join(kept, host), { recursive: true });
  }
}

/** Afterwards, the interface's own API calls work in this process too, as an administrator. */
export async function startCluster(context: Pick<TestContext, 'after'>, ...upOptions: string[]) {
  const name = `w${process.pid}`;
  const folder = mkdtempSync(join(tmpdir(), 'pvc-web-'));
  chmodSync(folder, 0o755);
  const options = { env: { PATH: process.env.PATH, HOME: folder }, timeout: 600_000 };
  const common = ['--name', name, '--state', folder];
  const local = async (...words: string[]) =>
    (await run(`${PROGRAMS}/pvc-local`, [...common, ...words], options)).stdout.trim();
  const pvc = async (...words: string[]) => (await run(`${PROGRAMS}/pvc`, words, options)).stdout;
  /** What `pvc` prints with `-o json`. */
  const json = async <T>(command: string): Promise<T> => JSON.parse(await pvc(...command.split(' '), '-o', 'json'));
  /** Waits until the output of a `pvc` command matches, or no longer matches. */
  const shows = (command: string, pattern: RegExp) =>
    eventually(async () => assert.match(await pvc(...command.split(' ')), pattern));
  const lacks = (command: string, pattern: RegExp) =>
    eventually(async () => assert.doesNotMatch(await pvc(...command.split(' ')), pattern));
  const typed = (command: string) => pvc('-y', ...command.split(' '));
  /** This machine's address in the hosts' network. */
  const machine = async (): Promise<string> => JSON.parse(await local('status', '-o', 'json')).machine_address;
  const remove = () => {
    process.off('exit', remove);
    keepLogs(join(folder, name, 'hosts'));
    const { status, stderr } = spawnSync(`${PROGRAMS}/pvc-local`, [...common, 'down'], options);
    if (status !== 0) throw new Error(`The cluster in ${folder} was not removed: ${stderr}`);
    rmSync(folder, { recursive: true, force: true });
  };
  process.on('exit', remove);
  context.after(remove);

  await local('up', ...upOptions);
  // A finished build saves the download of the guest's packages.
  const guest = join(folder, name, 'shared/guest');
  if (existsSync(`${BUILT_GUEST}/guest.toml`)) cpSync(BUILT_GUEST, guest, { recursive: true });
  await local('guest', 'build', guest);
  const link = await local('web', '--webui', resolve('dist'), '--port', '0');
  const [origin = '', token = ''] = link.split('/#token=');
  globalThis.fetch = (path, init) => {
    const headers = new Headers(init?.headers);
    headers.set('Authorization', `Bearer ${token}`);
    return direct(origin + path, { ...init, headers });
  };
  return { local, pvc, json, shows, lacks, typed, machine, folder, link, origin, token, state: join(folder, name) };
}

export type Cluster = Awaited<ReturnType<typeof startCluster>>;
