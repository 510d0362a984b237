// Compiles the tests in one folder of test/ and runs them. Node itself reads neither JSX nor imports without an extension.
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
// The tests run in this process, so that a signal reaches the code that removes their cluster.
await import(`../.test/${suite}.mjs`);
