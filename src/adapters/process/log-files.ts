import { appendFileSync, existsSync, readSync, renameSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { appendFile, open, readFile, rename, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { serialQueue } from '#driver/serial-queue.ts';
import { partitionPoint } from '#model/binary-search.ts';
import { readNumber, readText } from '../host/sysfs.ts';

// A process replica writes its output to plain files, so that it needs no agent. A file that has grown to LOG_FILE_BYTES is
// copied to `.1` and emptied in place (the writer appends to an open file, which cannot be taken away from it): what is
// written in the microseconds between the copy and the cut is lost. Without an agent nothing rotates until one is back.
// `*.times` holds `MS SIZE` lines: when the file had which size, by samples of a second.

export const LOG_FILE_BYTES = 10 * 1024 * 1024;
export const STREAMS = ['stdout', 'stderr'] as const;
export type Stream = (typeof STREAMS)[number];

/** A file so many times too large (no agent for long, or a flood) is not copied whole: the last LOG_FILE_BYTES are kept. */
const FLOOD = 4;
const BLOCK = 256 * 1024;
/** What may be left to copy while nothing else runs. */
const LAST_COPY_BYTES = 1024 * 1024;
/** Above this every second line of the times goes: the times become coarser, not fewer files. */
const TIMES_FILE_BYTES = 256 * 1024;

export interface TimeSample {
  readonly ms: number;
  readonly size: number;
}

export const fileOf = (dir: string, stream: Stream): string => join(dir, `${stream}.log`);
export const timesOf = (dir: string, stream: Stream): string => join(dir, `${stream}.times`);

function statOf(path: string): { readonly size: number; readonly mtimeMs: number } | undefined {
  try {
    return statSync(path);
  } catch {
    return undefined;
  }
}

/** 0 when there is none. */
export const sizeOf = (path: string): number => statOf(path)?.size ?? 0;
/** When the file was last written to, ms; 0 when there is none. */
export const changedMs = (path: string): number => statOf(path)?.mtimeMs ?? 0;

/** Notes times and rotates. To be called about once a second while the replica runs. */
export class LogSampler {
  readonly #dir: string;
  readonly #limitBytes: number;
  readonly #seen = new Map<Stream, number>();
  readonly #inTurn = serialQueue();

  constructor(dir: string, limitBytes = LOG_FILE_BYTES) {
    this.#dir = dir;
    this.#limitBytes = limitBytes;
    for (const stream of STREAMS) this.#seen.set(stream, readTimes(timesOf(dir, stream)).at(-1)?.size ?? 0);
  }

  sample(nowMs: number): Promise<void> {
    return this.#inTurn(() => this.#sample(nowMs));
  }

  rotate(): Promise<void> {
    return this.#inTurn(() => this.#rotate());
  }

  async #sample(nowMs: number): Promise<void> {
    for (const stream of STREAMS) {
      const size = sizeOf(fileOf(this.#dir, stream));
      if (size === this.#seen.get(stream)) continue;
      this.#seen.set(stream, size);
      const times = timesOf(this.#dir, stream);
      await appendFile(times, `${nowMs} ${size}\n`, { mode: 0o600 });
      if (sizeOf(times) > TIMES_FILE_BYTES) await thin(times);
    }
  }

  async #rotate(): Promise<void> {
    for (const stream of STREAMS) {
      const path = fileOf(this.#dir, stream);
      if (sizeOf(path) < this.#limitBytes) continue;
      await rotateFile(path, this.#limitBytes);
      await rename(timesOf(this.#dir, stream), `${timesOf(this.#dir, stream)}.1`);
      this.#seen.set(stream, 0);
    }
  }
}

/** Copies beside the event loop's back; only the last piece, with the cut, in one turn: the gap is as short as can be. */
async function rotateFile(path: string, keepBytes: number): Promise<void> {
  const temporary = `${path}.tmp`;
  const from = await open(path, 'r');
  try {
    const size = sizeOf(path);
    const start = size > FLOOD * keepBytes ? size - keepBytes : 0;
    let at = start;
    await writeFile(temporary, '', { mode: 0o600 });
    const block = new Uint8Array(LAST_COPY_BYTES);
    while (at < start + FLOOD * keepBytes && sizeOf(path) - at > LAST_COPY_BYTES) {
      const { bytesRead } = await from.read(block, 0, BLOCK, at);
      await appendFile(temporary, block.subarray(0, bytesRead));
      at += bytesRead;
    }
    appendFileSync(temporary, block.subarray(0, readSync(from.fd, block, 0, block.length, at)));
    writeFileSync(`${path}.1.from`, `${start}`, { mode: 0o600 });
    renameSync(temporary, `${path}.1`);
    truncateSync(path, 0);
  } finally {
    await from.close();
    await rm(temporary, { force: true });
  }
}

/** The offset that the first byte of `.1` had before the rotation. */
export const rotatedFrom = (path: string): number => readNumber(`${path}.1.from`) ?? 0;

export function readTimes(path: string): TimeSample[] {
  // Most have none, and an exception costs more than the look.
  if (!existsSync(path)) return [];
  return (readText(path) ?? '')
    .split('\n')
    .map((line) => ({ ms: Number(line.split(' ')[0]), size: Number(line.split(' ')[1]) }))
    .filter((t) => Number.isSafeInteger(t.ms) && Number.isSafeInteger(t.size));
}

/** The first sample that had seen the byte at `offset`; now, when none has. */
export function timeAt(times: readonly TimeSample[], offset: number): Date {
  const sample = times[partitionPoint(times, ({ size }) => size <= offset)];
  return sample ? new Date(sample.ms) : new Date();
}

async function thin(times: string): Promise<void> {
  const lines = (await readFile(times, 'latin1')).trim().split('\n');
  // The last one stays, whichever it is.
  const kept = lines.filter((_, i) => (lines.length - 1 - i) % 2 === 0);
  await writeFile(`${times}.tmp`, `${kept.join('\n')}\n`, { mode: 0o600 });
  await rename(`${times}.tmp`, times);
}
