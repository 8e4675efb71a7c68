// npm's `prepare` step: builds dist/.
//
// For `npm install -g GIT-URL`, npm 7 to 11 pass --global on to the install that should fetch the clone's dependencies
// (npm/cli issues 3692 and 8440). It fetches none, and replaces the package's global directory with a link to the temporary clone.
import { execFileSync } from 'node:child_process';
import { cpSync, existsSync, lstatSync, mkdirSync, readFileSync, realpathSync, unlinkSync } from 'node:fs';
import { join } from 'node:path';

const { env } = process;
const target = join(env.npm_config_global_prefix ?? '', 'lib/node_modules/task-org');
const isLinkedToClone =
  env._PACOTE_NO_PREPARE_ !== undefined &&
  existsSync(target) &&
  lstatSync(target).isSymbolicLink() &&
  realpathSync(target) === realpathSync('.');

if (isLinkedToClone) {
  unlinkSync(target);
  mkdirSync(target);
}
if (isLinkedToClone || (env.npm_config_global === 'true' && !existsSync('node_modules/esbuild'))) {
  const local = ['--global=false', '--location=project', `--prefix=${process.cwd()}`];
  execFileSync('npm', ['ci', ...local, '--include=dev', '--ignore-scripts', '--no-audit'], { stdio: 'inherit' });
}
if (isLinkedToClone) {
  // Whatever npm had unpacked there was removed with the directory.
  const { packages } = JSON.parse(readFileSync('package-lock.json', 'utf8'));
  for (const [path, { dev }] of Object.entries(packages))
    if (!dev && path.lastIndexOf('node_modules/') === 0 && existsSync(path))
      cpSync(path, join(target, path), { recursive: true, verbatimSymlinks: true });
}
await import('./build.mjs');
