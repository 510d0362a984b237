// Bundles the interface into dist/. Assets have a hash in their names, so browsers can cache them for ever.
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { build } from 'esbuild';

const read = (path) => readFileSync(path, 'utf8');

rmSync('dist', { recursive: true, force: true });
const { metafile } = await build({
  entryPoints: ['src/main.tsx', 'src/style/index.css', 'src/icon.svg'],
  outdir: 'dist/assets',
  entryNames: '[name]-[hash]',
  loader: { '.woff2': 'file', '.svg': 'copy' },
  bundle: true,
  splitting: true,
  minify: true,
  metafile: true,
  format: 'esm',
  // noVNC has a top-level await.
  target: 'es2022',
  logLevel: 'warning',
});

const outputOf = (source) =>
  Object.entries(metafile.outputs).find(([, output]) => output.entryPoint === source || source in output.inputs)[0];
writeFileSync(
  'dist/index.html',
  read('src/index.html').replace(/src\/[\w/.]+/g, (source) => outputOf(source).replace('dist', '')),
);

const bundled = Object.entries(JSON.parse(read('package-lock.json')).packages).filter(
  ([path, { dev }]) => path && !dev,
);
const licences = bundled.map(([path, { version, license }]) => {
  const files = readdirSync(path).filter((name) => /^(licen[sc]e|authors)/i.test(name));
  if (path.endsWith('novnc')) {
    files.push(
      'vendor/pako/LICENSE',
      ...readdirSync(`${path}/docs`)
        .filter((name) => name.startsWith('LICENSE'))
        .map((name) => `docs/${name}`),
    );
  }
  return [
    `==== ${path.replace('node_modules/', '')} ${version} (${license})`,
    ...files.map((name) => read(`${path}/${name}`)),
  ].join('\n\n');
});
writeFileSync('dist/licenses.txt', licences.join('\n\n'));
