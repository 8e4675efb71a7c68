import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import type { TaskId } from '#model/ids.ts';
import { decodeFrames, type StreamFrame } from '#services/remote/stream-frames.ts';

// Release 0.2.0 kept the output of a finished job in `job-logs/TASKID`, as stream frames.

const NEWLINE = 10;

/** The frames that hold the last `lines` lines. */
export function lastLines(frames: readonly StreamFrame[], lines: number): StreamFrame[] {
  if (lines === 0) return [];
  let left = frames.at(-1)?.body.at(-1) === NEWLINE ? lines + 1 : lines;
  for (let i = frames.length - 1; i >= 0; i--) {
    const { kind, body } = frames[i] as StreamFrame;
    const cut = body.findLastIndex((byte) => byte === NEWLINE && --left === 0);
    if (cut >= 0) return [{ kind, body: body.subarray(cut + 1) }, ...frames.slice(i + 1)];
  }
  return [...frames];
}

export async function readReleasedLog(dataDir: string, id: TaskId, tail: number): Promise<StreamFrame[] | undefined> {
  const bytes = await readFile(join(dataDir, 'job-logs', id)).catch(() => undefined);
  if (bytes === undefined) return undefined;
  const frames: StreamFrame[] = [];
  for await (const frame of decodeFrames(Readable.from([bytes]))) frames.push(frame);
  return lastLines(frames, tail);
}
