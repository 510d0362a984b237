// Starts Chromium in a network namespace of its own, in which it reaches only the gateway.
// Chromium aborts requests whenever a network device changes, and local clusters change them all the time.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { type Browser, chromium } from 'playwright-core';
import type { Cluster } from './cluster';

/** Runs in the namespace. It listens at the gateway's address, and hands each connection to this process. */
const RELAY = `
  child_process.execSync('ip link set lo up');
  process.on('disconnect', () => process.exit());
  net.createServer({ pauseOnConnect: true }, (socket) => process.send('connection', socket))
    .listen(Number(process.argv[1]), '127.0.0.1', () => process.send('listening'));`;

/** In the network namespace of another process. */
export function launchBeside(pid: number, folder: string): Promise<Browser> {
  const executablePath = join(folder, 'chromium');
  writeFileSync(executablePath, `#!/bin/sh\nexec nsenter --target ${pid} --net /usr/bin/chromium "$@"\n`, {
    mode: 0o755,
  });
  return chromium.launch({ executablePath, args: ['--disable-gpu'] });
}

export async function launch({ origin, folder }: Pick<Cluster, 'origin' | 'folder'>): Promise<Browser> {
  const { port } = new URL(origin);
  const relay = spawn('unshare', ['--net', process.execPath, '-e', RELAY, port], {
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  });
  try {
    const [first] = await Promise.race([once(relay, 'message'), once(relay, 'exit')]);
    if (first !== 'listening') throw new Error('Chromium got no network namespace');
    relay.on('message', (_, socket?: Socket) => {
      if (socket)
        pipeline(socket.setNoDelay(), connect(Number(port), '127.0.0.1').setNoDelay(), socket, () => undefined);
    });
    const browser = await launchBeside(Number(relay.pid), folder);
    return browser.on('disconnected', () => relay.kill());
  } catch (error) {
    relay.kill();
    throw error;
  }
}
