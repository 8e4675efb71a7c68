import { spawnSync } from 'node:child_process';
import { existsSync, globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { importedFile } from '../../config/tooling/imported-file.mjs';
import { needsIsolation } from '../../config/tooling/test-isolation.ts';
import { decodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { type Release, releaseRoot } from '#test/fixtures/releases.ts';

// The sequences of commands from which record-logs.ts chooses.

const ROOT = resolve(import.meta.dirname, '../..');
const CAPTURE = ['--import', join(import.meta.dirname, 'capture-commands.ts')];

/** Runs Node with the arguments that `prepare` returns. Gives the commands that were applied, by state. */
function capture(prepare: (dir: string) => string[]): Command[][] {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-commands-'));
  const file = join(dir, 'commands');
  try {
    const env = { ...process.env, CAPTURED_COMMANDS: file };
    spawnSync(process.execPath, prepare(dir), { cwd: ROOT, env, stdio: 'inherit' });
    const logs = new Map<string, Command[]>();
    for (const line of readFileSync(file, 'utf8').trimEnd().split('\n')) {
      const [state = '', text = ''] = line.split(' ');
      const decoded = decodeCommand(Uint8Array.fromBase64(text));
      if (decoded.ok) logs.getOrInsert(state, []).push(decoded.command);
    }
    return [...logs.values()];
  } finally {
    rmSync(dir, { recursive: true });
  }
}

function appliesCommands(file: string, seen = new Set<string>()): boolean {
  if (seen.has(file) || !file.startsWith('test/')) return file === 'src/core/state/state.ts';
  seen.add(file);
  const imports = readFileSync(join(ROOT, file), 'utf8').matchAll(/^(?!import type).* from '([.#][^']+)';$/gm);
  return imports.some(([, specifier = '']) => appliesCommands(importedFile(file, specifier), seen));
}

/** What the unit tests of this checkout apply. They cover the features, and the cases for which a version check was written. */
export function logsOfUnitTests(): Command[][] {
  const include = globSync('test/{core/{state,backup,master},features,services}/**/*.test.ts', { cwd: ROOT })
    .filter((file) => !file.includes('/slow/') && appliesCommands(file))
    .filter((file) => !needsIsolation(join(ROOT, file)));
  const test = {
    include,
    execArgv: CAPTURE,
    setupFiles: ['config/tooling/vitest.setup.ts'],
    isolate: false,
    testTimeout: 60_000,
    experimental: { viteModuleRunner: false, nodeLoader: false },
  };
  return capture((dir) => {
    writeFileSync(join(dir, 'config.mjs'), `export default ${JSON.stringify({ root: ROOT, test })};`);
    return ['node_modules/vitest/vitest.mjs', 'run', '--reporter', 'dot', '--config', join(dir, 'config.mjs')];
  });
}

/** The log of a cluster under faults, in the release's own simulator. */
export function simulatedLog(release: Release): Command[] {
  const campaign = ['test/simulate', 'src/chaos/sim', 'src/sim']
    .map((folder) => join(releaseRoot(release), folder, 'campaign.ts'))
    .find((file) => existsSync(file));
  const options = { seed: 'upgrade-3', machines: 3, seconds: 120, faultEveryMs: 8000, tasks: 6 };
  const script = `(await import('${campaign}')).runCampaign(${JSON.stringify(options)})`;
  const logs = capture(() => [...CAPTURE, '--input-type=module', '--eval', script]);
  const whole = logs.filter(([first]) => first?.type === 'cluster.init');
  return whole.reduce((longest, log) => (log.length > longest.length ? log : longest));
}
