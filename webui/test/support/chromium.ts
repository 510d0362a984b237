// Starts Chromium in a network namespace of its own, in which it reaches only the test's servers.
// Chromium aborts requests whenever a network device changes, and local clusters change them all the time.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { type Browser, chromium } from 'playwright-core';
import type { Cluster } from './cluster';

/** A name of 127.0.0.1 that browsers do not trust over plain HTTP. */
export const PLAIN_HOST = 'pvc.test';

/** Runs in the namespace. It listens at the servers' addresses, and hands each connection to this process. */
const RELAY = `
  child_process.execSync('ip link set lo up');
  process.on('disconnect', () => process.exit());
  Promise.all(process.argv.slice(1).map((server) => new Promise((listening) => {
    const [host, port] = server.split(':');
    if (host !== '127.0.0.1') child_process.execFileSync('ip', ['address', 'add', host, 'dev', 'lo']);
    net.createServer({ pauseOnConnect: true }, (socket) => process.send(server, socket))
      .listen(Number(port), host, listening);
  }))).then(() => process.send('listening'));`;

/** In the network namespace of another process. */
export function launchBeside(pid: number, folder: string): Promise<Browser> {
  const executablePath = join(folder, 'chromium');
  writeFileSync(executablePath, `#!/bin/sh\nexec nsenter --target ${pid} --net /usr/bin/chromium "$@"\n`, {
    mode: 0o755,
  });
  return chromium.launch({
    executablePath,
    args: ['--disable-gpu', `--host-resolver-rules=MAP ${PLAIN_HOST} 127.0.0.1`],
  });
}

/** `servers` are ADDRESS:PORT of those beside the gateway. */
export async function launch(
  { origin, folder }: Pick<Cluster, 'origin' | 'folder'>,
  ...servers: string[]
): Promise<Browser> {
  const relay = spawn('unshare', ['--net', process.execPath, '-e', RELAY, new URL(origin).host, ...servers], {
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  });
  try {
    const [first] = await Promise.race([once(relay, 'message'), once(relay, 'exit')]);
    if (first !== 'listening') throw new Error('Chromium got no network namespace');
    relay.on('message', (server: string, socket?: Socket) => {
      const [host, port] = server.split(':');
      if (socket) pipeline(socket.setNoDelay(), connect(Number(port), host).setNoDelay(), socket, () => undefined);
    });
    const browser = await launchBeside(Number(relay.pid), folder);
    return browser.on('disconnected', () => relay.kill());
  } catch (error) {
    relay.kill();
    throw error;
  }
}
