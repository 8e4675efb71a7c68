import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import type { cpuTemperature, gpu } from 'systeminformation';
import { tryProgram } from '../process/run-program.ts';

/** What each function of the library resolves to. */
interface Answers {
  readonly cpuTemperature: Awaited<ReturnType<typeof cpuTemperature>>;
  readonly gpu: Awaited<ReturnType<typeof gpu>>;
}

const TEMPERATURE_EVERY_MS = 60_000;
/** A machine without sensors is asked again rarely. */
const NO_SENSOR_EVERY_MS = 3_600_000;
const TIMEOUT_MS = 20_000;
const MAX_MODEL_CHARS = 128;
const SCRIPT = 'require(process.argv[1])[process.argv[2]]().then((data) => console.log(JSON.stringify(data)))';

/**
 * What /sys does not tell, from systeminformation. It starts many programs, which may hang, so it gets a process of
 * its own, and only where those programs are installed. Methods never wait: they return the last known value.
 */
export class HardwareProbe {
  readonly #path: string;
  #temperatureC: number | null = null;
  #temperatureAt = Number.NEGATIVE_INFINITY;
  #controllers: Answers['gpu'] | undefined;

  constructor(path = process.env.PATH ?? '') {
    this.#path = path;
  }

  /** From lm-sensors or a Raspberry Pi's firmware. */
  temperatureC(): number | null {
    const everyMs = this.#temperatureC === null ? NO_SENSOR_EVERY_MS : TEMPERATURE_EVERY_MS;
    if (performance.now() - this.#temperatureAt >= everyMs) {
      this.#temperatureAt = performance.now();
      void this.#query('cpuTemperature', ['sensors', 'vcgencmd']).then((data) => {
        this.#temperatureC = data?.max && data.max > 0 && data.max < 150 ? data.max : null;
      });
    }
    return this.#temperatureC;
  }

  /** The model of the card in a PCI slot such as `0000:03:00.0`. Cards are listed once. */
  gpuModel(slot: string): string | undefined {
    if (this.#controllers === undefined) {
      this.#controllers = [];
      void this.#query('gpu', ['lspci']).then((data) => {
        this.#controllers = data ?? [];
      });
    }
    const card = this.#controllers.find(({ busAddress }) => slot === busAddress || slot === `0000:${busAddress}`);
    return card?.model?.slice(0, MAX_MODEL_CHARS);
  }

  /** Undefined if none of `programs` is installed, or on any failure: these facts are optional. */
  async #query<M extends keyof Answers>(method: M, programs: readonly string[]): Promise<Answers[M] | undefined> {
    if (!this.#path.split(':').some((dir) => programs.some((name) => existsSync(join(dir, name))))) return undefined;
    try {
      const require = createRequire(import.meta.url);
      const argv = [process.execPath, '-e', SCRIPT, require.resolve('systeminformation'), method];
      const options = { env: { PATH: this.#path }, timeoutMs: TIMEOUT_MS, killSignal: 'SIGKILL' } as const;
      return JSON.parse((await tryProgram(argv, options)).stdout) as Answers[M];
    } catch {
      return undefined;
    }
  }
}
