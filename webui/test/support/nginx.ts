// An instance of nginx on loopback, with the documented configuration, and with the mistakes that people make.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { type AddressInfo, connect, createServer } from 'node:net';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { type Cluster, eventually, run } from './cluster';

export async function freePort(address = '127.0.0.1'): Promise<number> {
  const server = createServer().listen(0, address);
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  await once(server.close(), 'close');
  return port;
}

/** Writes ca.pem, server.pem and server.key. */
export async function makeCertificate(folder: string, address: string) {
  const key = '-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2';
  mkdirSync(folder);
  for (const words of [
    `${key} -keyout ca.key -out ca.pem -subj /CN=ca`,
    `${key} -keyout server.key -out server.pem -subj /CN=server -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:${address} -addext basicConstraints=CA:FALSE`,
  ])
    await run('openssl', ['req', '-x509', ...words.split(' ')], { cwd: folder });
}

function replaced(text: string, old: string | RegExp, now: string): string {
  const result = text.replace(old, () => now);
  if (result === text) throw new Error(`The example has no ${old}`);
  return result;
}

const VARIANTS = {
  documented: (server: string) => server,
  withoutPort: (server: string) => replaced(server, 'Host $http_host', 'Host $host'),
  withoutUpgrade: (server: string) => replaced(server, /proxy_set_header Upgrade .*/, ''),
  plain: (server: string) => replaced(server, ' ssl;', ';'),
};

/** Returns the port of each variant, and the CA. */
export async function startNginx(context: Pick<TestContext, 'after'>, cluster: Cluster) {
  const folder = join(cluster.folder, 'nginx');
  await makeCertificate(folder, '127.0.0.1');
  let example = readFileSync('../docs/examples/nginx.conf', 'utf8');
  example = replaced(example, '/etc/ssl/certs/pvc.pem', `${folder}/server.pem`);
  example = replaced(example, '/etc/ssl/private/pvc.key', `${folder}/server.key`);
  example = replaced(example, 'http://127.0.0.1:7370', cluster.origin);
  const [common, server = ''] = example.split(/^(?=server )/m);
  const ports = {} as Record<keyof typeof VARIANTS, number>;
  const servers = [];
  for (const [name, change] of Object.entries(VARIANTS)) {
    const port = await freePort();
    ports[name as keyof typeof VARIANTS] = port;
    servers.push(change(replaced(server, 'listen 443', `listen 127.0.0.1:${port}`)));
  }
  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(
    (kind) => `${kind}_temp_path ${folder}/${kind};`,
  );
  const http = ['access_log off; gzip on;', ...paths, common, ...servers].join('\n');
  writeFileSync(`${folder}/nginx.conf`, `daemon off; pid nginx.pid; events {} http {\n${http}}\n`);
  const nginx = spawn('/usr/sbin/nginx', ['-p', folder, '-c', 'nginx.conf', '-e', 'stderr'], {
    stdio: ['ignore', 'ignore', 'inherit'],
  });
  const stop = () => void nginx.kill();
  process.on('exit', stop);
  context.after(stop);
  await eventually(async () => {
    const socket = connect(ports.plain, '127.0.0.1');
    await once(socket, 'connect').finally(() => socket.destroy());
  });
  return { ...ports, ca: `${folder}/ca.pem` };
}
