import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { cgroupUsage, wasOomKilled } from '../../../adapters/process/replica-cgroup.ts';
import { CODE_LIMITS, type Phase, type PhaseResult } from '../model.ts';

export const KILLED = 137;
/** Allowed for setting a sandbox up, and again for collecting its files. */
export const SETUP_MS = 60_000;
/** Prints a line that ends the way `isDiskFull` expects for each full file system. */
export const DISK_CHECK = 'df -P . /tmp 2>/dev/null';
export const isDiskFull = (report: string): boolean => /\s0\s+100%/.test(report);

export interface PhaseRequest {
  readonly phase: Phase;
  /** A tar of `stdin` and `work/`. */
  readonly input: Buffer;
  /** Return `work/` as a tar after a success. */
  readonly keepFiles: boolean;
}

export interface PhaseOutput {
  readonly result: PhaseResult;
  readonly stdout: Buffer;
  readonly stderr: Buffer;
  readonly files: Buffer;
}

/** A counter of a cgroup, from the first of `files` that exists. */
function counter(dirs: readonly string[], ...files: string[]): number | null {
  for (const path of dirs.flatMap((dir) => files.map((file) => join(dir, file)))) {
    try {
      return Number(/\d+/.exec(readFileSync(path, 'latin1'))?.[0] ?? 0);
    } catch {
      // Another hierarchy has this controller.
    }
  }
  return null;
}

/** Collects the output of one phase, enforces its time and output limits, and measures it. */
export class PhaseMonitor {
  readonly #phase: Phase;
  readonly #cgroups: readonly string[];
  readonly #exceeded = new AbortController();
  readonly #streams = {
    stdout: { parts: [] as Uint8Array[], bytes: 0 },
    stderr: { parts: [] as Uint8Array[], bytes: 0 },
    files: { parts: [] as Uint8Array[], bytes: 0 },
  };
  #limit: PhaseResult['limit'] = null;
  #timer: NodeJS.Timeout | undefined;
  #startedAt: number | undefined;
  #wallMs: number | undefined;
  /** Aborted when the sandbox must be killed. */
  readonly exceeded = this.#exceeded.signal;

  constructor(phase: Phase, cgroups: readonly string[]) {
    this.#phase = phase;
    this.#cgroups = cgroups;
  }

  start(): void {
    this.#startedAt ??= performance.now();
    this.#timer ??= setTimeout(() => this.#exceed('time'), this.#phase.timeoutMs);
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#wallMs ??= this.#startedAt === undefined ? 0 : Math.round(performance.now() - this.#startedAt);
  }

  #exceed(limit: PhaseResult['limit']): void {
    this.#limit ??= limit;
    this.stop();
    this.#exceeded.abort();
  }

  write(name: 'stdout' | 'stderr' | 'files', data: Uint8Array): void {
    const stream = this.#streams[name];
    const freeBytes = (name === 'files' ? CODE_LIMITS.unpackedBytes : this.#phase.outputBytes) - stream.bytes;
    if (freeBytes > 0) stream.parts.push(data.subarray(0, freeBytes));
    // Output written byte by byte must not cost an object per byte.
    if (stream.parts.length > 10_000) stream.parts = [Buffer.concat(stream.parts)];
    stream.bytes += data.length;
    if (data.length > freeBytes) this.#exceed(name === 'files' ? 'disk' : 'output');
  }

  kernelLimit(diskFull: boolean): PhaseResult['limit'] {
    if (wasOomKilled(this.#cgroups)) return 'memory';
    if (counter(this.#cgroups, 'pids.events')) return 'processes';
    return diskFull ? 'disk' : null;
  }

  /** Call while the cgroup still exists. Throws if the command never started and no limit explains it. */
  finish(exitCode: number, diskFull: boolean, fallbackCpuMs?: number): PhaseOutput {
    this.stop();
    const stderr = Buffer.concat(this.#streams.stderr.parts);
    const limit = this.#limit ?? (exitCode === 0 ? null : this.kernelLimit(diskFull));
    if (this.#startedAt === undefined && limit === null)
      throw new Error(`the sandbox did not start (it needs sh and tar): ${stderr.toString('utf8', 0, 300).trim()}`);
    const cpuMs = cgroupUsage(this.#cgroups).cpuMs ?? fallbackCpuMs;
    return {
      stdout: Buffer.concat(this.#streams.stdout.parts),
      stderr,
      files: Buffer.concat(this.#streams.files.parts),
      result: {
        exitCode: this.#limit === null ? exitCode : KILLED,
        wallMs: this.#wallMs ?? 0,
        cpuMs: cpuMs === undefined ? null : Math.round(cpuMs),
        peakMemoryBytes: counter(this.#cgroups, 'memory.peak', 'memory.max_usage_in_bytes'),
        limit,
        cached: false,
      },
    };
  }
}
