import type { Reporter, TestModule } from 'vitest/node';

const SLOWEST = 15;

const clock = (ms: number): string => new Date(ms).toISOString().slice(11, 19);

/** For long runs: a line when each file starts and ends, its errors at once, and the slowest files at the end. */
export default class ProgressReporter implements Reporter {
  readonly #startedAt = Date.now();
  readonly #finished: { readonly file: string; readonly seconds: number }[] = [];
  #total = 0;

  #print(text: string): void {
    process.stdout.write(`[${clock(Date.now() - this.#startedAt)} ${this.#finished.length}/${this.#total}] ${text}\n`);
  }

  onTestRunStart(files: readonly unknown[]): void {
    this.#total = files.length;
  }

  onTestModuleStart(module: TestModule): void {
    this.#print(`started ${module.relativeModuleId}`);
  }

  onTestModuleEnd(module: TestModule): void {
    const seconds = Math.round(module.diagnostic().duration / 1000);
    this.#finished.push({ file: module.relativeModuleId, seconds });
    this.#print(`${module.state()} ${module.relativeModuleId} (${seconds} s)`);
    const errors = [
      ...[module, ...module.children.allSuites()].flatMap((suite) => suite.errors()),
      ...[...module.children.allTests('failed')].flatMap((test) => test.result().errors ?? []),
    ];
    for (const { message, stacks = [] } of errors)
      this.#print([message, ...stacks.map(({ file, line }) => `  at ${file}:${line}`)].join('\n'));
  }

  onTestRunEnd(): void {
    const slowest = this.#finished.toSorted((a, b) => b.seconds - a.seconds).slice(0, SLOWEST);
    this.#print(`slowest files:${slowest.map(({ file, seconds }) => `\n  ${seconds} s ${file}`).join('')}`);
  }
}
