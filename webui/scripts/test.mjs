// Compiles the tests in one folder of test/ and runs them. Node 18 can't read TypeScript.
import { webcrypto } from 'node:crypto';
import { readdirSync } from 'node:fs';
import { build } from 'esbuild';

// Further arguments choose files: `npm run test:large -- ceph hosts`.
const [suite, ...chosen] = process.argv.slice(2);
const files = chosen.length
  ? chosen.map((name) => `${name}.test.ts`)
  : readdirSync(`test/${suite}`).filter((name) => name.endsWith('.test.ts'));
await build({
  stdin: { contents: files.map((name) => `import './${name}';`).join('\n'), resolveDir: `test/${suite}` },
  outfile: `.test/${suite}.mjs`,
  bundle: true,
  packages: 'external',
  platform: 'node',
  format: 'esm',
  sourcemap: 'inline',
});
process.setSourceMapsEnabled(true);
// Node 18 lacks this global of browsers.
globalThis.crypto ??= webcrypto;
// The tests run in this process, so that a signal reaches the code that removes their cluster.
await import(`../.test/${suite}.mjs`);
