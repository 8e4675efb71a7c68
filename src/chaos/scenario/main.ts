import { existsSync, readdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatResult } from './print.ts';
import { runScenario } from './runner.ts';
import { parseScenario, type ScenarioDocument } from './schema.ts';
import type { ScenarioStage, StageFactory } from './types.ts';
import { readTextFile } from '#adapters/host/text-file.ts';
import { note, print } from '#terminal/output.ts';

/** The flags of `task-org scenario run`. */
export interface ScenarioFlags {
  readonly runtime?: string | undefined;
  readonly seed?: string;
  readonly dir?: string;
  readonly times?: 'judged' | 'shown';
  readonly keep?: boolean;
  readonly format?: 'text' | 'json';
}

export interface ScenarioIo {
  readonly out: (text: string) => void;
  readonly err: (text: string) => void;
}

const TERMINAL: ScenarioIo = { out: print, err: note };

/** Never throws; returns 0 if all expectations held, 1 if one did not, 2 if it could not run. */
export async function runScenarios(
  names: readonly string[],
  createStage: StageFactory,
  flags: ScenarioFlags,
  io: ScenarioIo = TERMINAL,
): Promise<number> {
  const { runtime, seed, dir = join(tmpdir(), 'task-org-scenario'), times = 'judged', keep = false } = flags;
  try {
    if (runtime !== undefined && runtime !== 'docker' && runtime !== 'process')
      throw new TaskOrgError('invalid_input', `--runtime is docker or process, not '${runtime}'`);
    let passed = true;
    for (const scenario of names.map(loadScenario)) {
      const topology = { ...scenario.topology, runtime: runtime ?? scenario.topology.runtime };
      const stage = createStage({ dir, keep, log: (message) => io.err(`  ${message}`) });
      const unhook = stopWhenInterrupted(stage);
      const options = { times, ...(seed === undefined ? {} : { seed }) };
      const result = await runScenario({ ...scenario, topology }, stage, options).finally(unhook);
      io.out(flags.format === 'json' ? JSON.stringify(result) : formatResult(result));
      passed &&= result.verdict.held;
    }
    return passed ? 0 : 1;
  } catch (cause) {
    return fail(cause, io);
  }
}

/** Returns the exit code. */
export function printScenarios(): number {
  try {
    for (const one of listScenarios()) TERMINAL.out(`${one.name.padEnd(20)} ${one.description.trim().split('\n')[0]}`);
    return 0;
  } catch (cause) {
    return fail(cause, TERMINAL);
  }
}

function fail(cause: unknown, io: ScenarioIo): number {
  const error = toTaskOrgError(cause);
  io.err(`scenario: ${error.message}${error.hint === undefined ? '' : `\n  next: ${error.hint}`}`);
  return 2;
}

/** Ctrl-C must not leave hosts and peers behind. Returns what takes the hook away. */
function stopWhenInterrupted(stage: ScenarioStage): () => void {
  const interrupted = (): void => void stage.stop().finally(() => process.exit(130));
  process.once('SIGINT', interrupted);
  process.once('SIGTERM', interrupted);
  return () => {
    process.off('SIGINT', interrupted);
    process.off('SIGTERM', interrupted);
  };
}

/** By name from the scenarios that come with the program, or by path. Throws invalid_input with every wrong field, or not_found. */
function loadScenario(nameOrPath: string): ScenarioDocument {
  const own = join(scenarioDirectory(), `${nameOrPath}.yaml`);
  const path = existsSync(own) ? own : nameOrPath;
  if (!existsSync(path))
    throw new TaskOrgError('not_found', `no scenario ${nameOrPath}`, {
      hint: `\`scenario list\` names those that come with the program: ${listScenarios()
        .map((one) => one.name)
        .join(', ')}`,
    });
  return parseScenario(readTextFile(path), path);
}

export function listScenarios(): readonly ScenarioDocument[] {
  const dir = scenarioDirectory();
  return readdirSync(dir)
    .filter((name) => name.endsWith('.yaml'))
    .sort()
    .map((name) => parseScenario(readTextFile(join(dir, name)), name));
}

/** `scenarios/` beside `dist/` or `src/`. */
function scenarioDirectory(): string {
  const here = import.meta.dirname;
  const candidates = [join(here, '..', 'scenarios'), join(here, '..', '..', '..', 'scenarios')];
  const found = candidates.find((path) => existsSync(join(path, 'kill-one.yaml')));
  if (found === undefined)
    throw new TaskOrgError('not_found', 'the directory `scenarios` is missing from this installation');
  return found;
}
