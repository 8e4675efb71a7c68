// Bundles the programs into dist/. Bundling cuts the start of the agent (module load) by more than half.
// Packages with native code or with files read at run time stay outside the bundle.
import { execFileSync } from 'node:child_process';
import { chmod, mkdir, rename, rm, stat, readFile, writeFile } from 'node:fs/promises';
import { build } from 'esbuild';
import { isBuilt, recordBuild, sourceHash } from './build-stamp.mjs';
import { buildClient } from './build-client.mjs';
import { buildWeb } from './build-web.mjs';

/** Keeps dockerode's BuildKit support (gRPC, protobuf) outside the bundle, to be loaded on use. */
const lazyBuildKit = {
  name: 'lazy-buildkit',
  setup({ onResolve }) {
    onResolve({ filter: /^\.\/(session|buildkit)$/ }, ({ path, importer }) => {
      if (!importer.includes('/dockerode/')) return undefined;
      if (path === './buildkit') return { path: 'dockerode/lib/buildkit.js', external: true };
      return { path: `${import.meta.dirname}/dockerode-session-later.cjs` };
    });
  },
};

/** `import` evaluates every lazy export of a built-in module: for node:http that is the WebSocket client, with 4.5 MB. */
const lazyBuiltins = {
  name: 'lazy-builtins',
  setup({ onResolve, onLoad }) {
    onResolve({ filter: /^(node:)?(http|util)$/ }, ({ path, kind }) =>
      kind === 'import-statement' ? { path, namespace: 'builtin' } : undefined,
    );
    onLoad({ filter: /./, namespace: 'builtin' }, ({ path }) => ({ contents: `module.exports = require('${path}');` }));
  },
};

/** string-width takes 50 ms to load, and most commands print only ASCII. */
const lazyStringWidth = {
  name: 'lazy-string-width',
  setup({ onResolve, onLoad }) {
    onResolve({ filter: /^string-width$/ }, ({ path, kind }) =>
      kind === 'import-statement' ? { path, namespace: 'lazy' } : undefined,
    );
    onLoad({ filter: /./, namespace: 'lazy' }, () => ({
      contents: "export default (text) => require('string-width').default(text);",
      resolveDir: import.meta.dirname,
    }));
  },
};

const entries = {
  'task-org-peer': 'src/cli/task-org-peer.ts',
  'task-org': 'src/cli/task-org.ts',
  index: 'src/entry/index.ts',
  agent: 'src/entry/agent.ts',
  boot: 'src/entry/boot.ts',
  'data-worker': 'src/entry/data-worker.ts',
  'port-check': 'src/entry/port-check.ts',
  spawner: 'src/entry/spawner.ts',
  sidecar: 'src/features/network/sidecar/main.ts',
  'share-helper': 'src/features/applications/host-access/share-helper-main.ts',
  'git-runner': 'src/features/applications/git/runner/main.ts',
  'view-server': 'src/features/applications/docker-socket/server/main.ts',
  'folder-mounts': 'src/features/data/live-folders/fuse/mount-main.ts',
  'folder-tools': 'src/features/data/live-folders/fuse/tools-main.ts',
  'folder-server': 'src/features/data/live-folders/fuse/server-main.ts',
  'folder-sync': 'src/features/data/live-folders/sync/main.ts',
  'snapshot-server': 'src/features/applications/test-stacks/mount/server-main.ts',
  'volume-server': 'src/features/data/replication/server/main.ts',
  'volume-writeback': 'src/features/data/replication/server/writeback-main.ts',
  'files-worker': 'src/storage/paths/worker.ts',
  'chain-planner': 'src/features/compute/chains/planner-worker.ts',
  'offsite-runner': 'src/features/data/offsite/runner/main.ts',
  'offsite-writer': 'src/features/data/offsite/restore/write-worker.ts',
  'tie-breaker': 'src/features/cluster/tie-breaker/stores/main.ts',
  upgrader: 'src/features/cluster/peer-upgrades/upgrader.ts',
  demo: 'src/cli/demo.ts',
};
// With --test: the same programs plus the test tools, in dist-test/, which is never packaged.
const isTestBuild = process.argv.includes('--test');
const tools = { bench: 'test/bench/cli.ts', campaign: 'test/campaign/cli.ts', fuzz: 'test/fuzz/cli.ts' };
const target = isTestBuild ? 'dist-test' : 'dist';
// The client's declarations are needed only when the package is packed or installed.
const hasTypes = process.env.npm_lifecycle_event === 'prepare';
const source = isTestBuild ? undefined : sourceHash();
if (source !== undefined && !hasTypes && isBuilt(source)) {
  await rm('dist/types', { recursive: true, force: true });
  process.exit();
}
// Built beside and swapped in: a failed build leaves the old programs, and nobody meets half of the new ones.
const fresh = `dist.new-${process.pid}`;
await mkdir(fresh, { recursive: true });
const common = {
  define: { TEST_BUILD: String(isTestBuild) },
  outdir: fresh,
  bundle: true,
  splitting: true,
  platform: 'node',
  format: 'esm',
  target: 'node26',
  // V8 keeps the text of every loaded file, with two bytes a character if a comment is not Latin-1. Names stay, for stack traces.
  minifyWhitespace: true,
  legalComments: 'linked',
  sourcemap: 'linked',
  sourcesContent: false,
  alias: { ssh2: './config/tooling/ssh2-later.cjs' },
  external: ['classic-level', '@fastify/swagger-ui', 'dockerode/lib/*', 'systeminformation', 'playwright-core'],
  logLevel: 'warning',
};
const buildPrograms = (clientMain) =>
  build({
    ...common,
    entryPoints: isTestBuild ? { ...entries, ...tools } : entries,
    define: { ...common.define, CLIENT_MAIN: JSON.stringify(clientMain) },
    lineLimit: 200,
    plugins: [lazyBuildKit, lazyBuiltins, lazyStringWidth],
    banner: { js: "import { createRequire as __cr } from 'node:module'; const require = __cr(import.meta.url);" },
  });
await buildClient({ ...common, plugins: [lazyBuildKit, lazyStringWidth] })
  .then(buildPrograms)
  .then(() => buildWeb(`${fresh}/web`))
  .catch(async (error) => {
    await rm(fresh, { recursive: true, force: true });
    process.stderr.write(`${error.message}\n`);
    process.exit(1);
  });
if (hasTypes) {
  const args = [
    'node_modules/typescript/bin/tsc',
    '-p',
    'config/tooling/tsconfig.client.json',
    // Each further checker infers the same types again.
    '--checkers',
    '1',
    '--outDir',
    `${fresh}/types`,
  ];
  execFileSync(process.execPath, args, { stdio: 'inherit' });
  // The declarations keep their subpath imports, and src/ is not packaged.
  const manifest = { type: 'module', imports: { '#*.ts': './src/*.d.ts' } };
  await writeFile(`${fresh}/types/package.json`, JSON.stringify(manifest));
}
// Node acts on --env-file even after the script name, unless `--` comes first. BusyBox has no `env -S` to put that in a shebang,
// so the client starts with a line that is both shell and JavaScript. Its source map moves down by that line.
const client = `${fresh}/task-org.js`;
const launcher = `#!/bin/sh\n':' //; exec node -- "$0" "$@"`;
await writeFile(
  client,
  (await readFile(client, 'utf8')).replace(/^#!.*/, () => launcher),
);
await writeFile(`${client}.map`, (await readFile(`${client}.map`, 'utf8')).replace('"mappings": "', '$&;'));
for (const name of ['task-org-peer', 'task-org']) {
  if (await stat(`${fresh}/${name}.js`).catch(() => undefined)) await chmod(`${fresh}/${name}.js`, 0o755);
}
// Removed only afterwards: a program that is just starting goes on finding its parts.
const old = `dist.old-${process.pid}`;
await rename(target, old).catch((error) => {
  if (error.code !== 'ENOENT') throw error;
});
await rename(fresh, target);
await rm(old, { recursive: true, force: true });
if (source !== undefined) recordBuild(source);
