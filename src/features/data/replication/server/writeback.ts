import { type ChildProcess, spawn } from 'node:child_process';
import { fileURLToPath } from 'node:url';

const PROGRAM = new URL(
  import.meta.url.endsWith('.ts') ? './writeback-main.ts' : './volume-writeback.js',
  import.meta.url,
);
/** Without a mount, the process ends after this time. It is longer than the wait for an overloaded machine's lease. */
export const UNUSED_MS = 15_000;

/** Keeps the process that flushes the mounted volumes running, for as long as there are any or one is expected. */
export class Writeback {
  #child: ChildProcess | undefined;
  #sent = '';
  #wantedUntil = Number.NEGATIVE_INFINITY;

  get pid(): number | undefined {
    return this.#child?.pid;
  }

  /** Its start takes as much CPU time as a small volume's mount, so it is better done while the old primary's lease runs out. */
  expectMount(now: number): void {
    this.#wantedUntil = now + UNUSED_MS;
    this.#child ??= this.#start();
  }

  /** `dirs` are the mounted volumes. A process that has died is replaced. */
  update(dirs: readonly string[], now: number): void {
    if (dirs.length > 0) this.expectMount(now);
    const line = `${JSON.stringify(dirs)}\n`;
    if (line !== this.#sent) this.#child?.stdin?.write(line);
    this.#sent = line;
    if (now < this.#wantedUntil) return;
    this.#child?.stdin?.end();
    this.#child = undefined;
  }

  #start(): ChildProcess {
    const child = spawn(process.execPath, ['--jitless', '--max-semi-space-size=1', fileURLToPath(PROGRAM)], {
      stdio: ['pipe', 'ignore', 'ignore'],
    });
    const forget = (): void => {
      if (this.#child === child) this.#child = undefined;
    };
    child.on('error', forget).on('exit', forget);
    child.stdin?.on('error', () => {});
    this.#sent = '';
    return child;
  }
}
