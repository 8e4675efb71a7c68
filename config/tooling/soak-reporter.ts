import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import type { Reporter, TestModule, TestState } from 'vitest/node';
import type { Measurement } from './soak-parts.ts';

/** Untracked, since parts that run one after another must see the same durations. */
const MEASURED_FILE = 'node_modules/.cache/soak-durations.json';

export const readMeasured = (): Record<string, Measurement> =>
  existsSync(MEASURED_FILE) ? JSON.parse(readFileSync(MEASURED_FILE, 'utf8')) : {};

export interface FileResult {
  readonly file: string;
  /** A file can fail outside its tests, in an import or a hook. */
  readonly hasFailed: boolean;
  readonly tests: Readonly<Record<Exclude<TestState, 'pending'>, number>>;
  readonly missing: readonly string[];
}

/** Every file under one heading, with the failures last. */
export function summarize(results: readonly FileResult[]): string {
  const byOutcome = Map.groupBy(results, ({ hasFailed, tests }) => {
    if (hasFailed) return 'Failed';
    return tests.passed > 0 ? 'Passed' : 'Skipped';
  });
  const line = ({ file, tests, missing }: FileResult): string => {
    const counts = Object.entries(tests).flatMap(([state, count]) => (count > 0 ? `${count} ${state}` : []));
    const lacking = tests.skipped > 0 && missing.length > 0 ? `; lacks ${missing.join(', ')}` : '';
    return `  ${file} (${counts.join(', ') || 'no tests'}${lacking})\n`;
  };
  return (['Passed', 'Skipped', 'Failed'] as const)
    .map((outcome) => {
      const lines = (byOutcome.get(outcome) ?? []).map(line).sort();
      return `${outcome} files: ${lines.length}\n${lines.join('')}`;
    })
    .join('');
}

function resultOf(module: TestModule): FileResult {
  const count = (state: TestState): number => [...module.children.allTests(state)].length;
  return {
    file: module.relativeModuleId,
    hasFailed: !['passed', 'skipped'].includes(module.state()),
    tests: { passed: count('passed'), failed: count('failed'), skipped: count('skipped') },
    missing: Object.keys(module.meta().missingPrerequisites ?? {}),
  };
}

/** Lists what passed, was skipped and failed, and notes the durations for `npm run soak -- --save-durations`. */
export default class SoakReporter implements Reporter {
  onTestRunEnd(modules: readonly TestModule[]): void {
    process.stdout.write(summarize(modules.map(resultOf)));
    const measured = readMeasured();
    for (const module of modules.filter((one) => one.state() === 'passed')) {
      const { duration, collectDuration, setupDuration } = module.diagnostic();
      const seconds = (duration + collectDuration + setupDuration) / 1000;
      measured[module.relativeModuleId] = { seconds, isPartial: resultOf(module).tests.skipped > 0 };
    }
    mkdirSync(dirname(MEASURED_FILE), { recursive: true });
    writeFileSync(MEASURED_FILE, JSON.stringify(measured));
  }
}
