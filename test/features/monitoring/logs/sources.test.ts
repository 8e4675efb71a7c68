import { appendFileSync, mkdirSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test, vi } from 'vitest';
import { openJsonFile } from '#adapters/docker/container-output.ts';
import { LogSampler } from '#adapters/process/log-files.ts';
import { openProcessOutput } from '#adapters/process/process-output.ts';
import { readReleasedLog } from '#stored/job-output.ts';
import { taskId } from '#model/ids.ts';
import type { OutputReader } from '#ports/output-reader.ts';
import { encodeFrame, FRAME } from '#services/remote/stream-frames.ts';
import { temporaryDirectory } from './bed.ts';

vi.mock('node:fs', { spy: true });

async function drain(reader: OutputReader): Promise<string> {
  let text = '';
  for (let hasMore = true; hasMore;) {
    const block = await reader.read(1e6);
    text += (block.isCut ? '<cut>' : '') + block.chunks.map(({ data }) => Buffer.from(data)).join('');
    hasMore = block.hasMore;
  }
  return text;
}

const json = (log: string): string => `${JSON.stringify({ log, stream: 'stdout', time: '2026-01-31T12:00:00.5Z' })}\n`;

test("the engine's file is followed across half-written lines, rotations, a new reader and its removal", async () => {
  const path = join(temporaryDirectory(), 'json.log');
  const rotate = (log: string): void => {
    renameSync(path, `${path}.1`);
    writeFileSync(path, json(log));
  };
  writeFileSync(path, json('inherited\n'));
  const first = openJsonFile(path, 'end');
  appendFileSync(path, `${json('1\n')}\0damaged\n${json('2\n').slice(0, 9)}`);
  expect(await drain(first)).toBe('1\n');
  appendFileSync(path, json('2\n').slice(9));
  const position = JSON.parse(first.position());
  first.close();
  rotate('3\n');
  const second = openJsonFile(path, position);
  expect(await drain(second)).toBe('2\n3\n');
  rotate('4\n');
  rotate('5\n');
  rotate('6\n');
  expect(await drain(second)).toBe('<cut>5\n6\n');
  appendFileSync(path, json('7'));
  rmSync(path);
  expect(await drain(second)).toBe('7');
  second.close();
});

test("a look at the engine's file is one call while it is silent, and notices a new file of the same size", async () => {
  const path = join(temporaryDirectory(), 'json.log');
  writeFileSync(path, json('1\n'));
  const reader = openJsonFile(path, 'end');
  vi.mocked(statSync).mockClear();
  expect(await drain(reader)).toBe('');
  expect(statSync).toHaveBeenCalledOnce();
  renameSync(path, `${path}.1`);
  writeFileSync(path, json('2\n'));
  expect(await drain(reader)).toBe('2\n');
  reader.close();
});

test("a process's file is followed across its rotation, also one that keeps only the end", async () => {
  const dir = temporaryDirectory();
  const path = join(dir, 'stdout.log');
  const sampler = new LogSampler(dir, 8);
  const rotate = async (before: string, after: string): Promise<void> => {
    appendFileSync(path, before);
    await sampler.sample(0);
    await sampler.rotate();
    appendFileSync(path, after);
  };
  writeFileSync(path, '1\n');
  const first = openProcessOutput(dir, 'start');
  expect(await drain(first)).toBe('1\n');
  await rotate('2222222\n', `${'3'.repeat(40)}\n`);
  expect(await drain(first)).toBe(`2222222\n${'3'.repeat(40)}\n`);
  const position = first.position();
  first.close();
  await rotate('4\n', '5\n');
  const second = openProcessOutput(dir, { position });
  expect(await drain(second)).toBe('4\n5\n');
  await rotate(`${'6'.repeat(40)}\n`, '7\n');
  expect(await drain(second)).toBe('<cut>6666666\n7\n');
  second.close();
});

test('job output that release 0.2.0 stored is still read', async () => {
  const dir = temporaryDirectory();
  mkdirSync(join(dir, 'job-logs'));
  writeFileSync(join(dir, 'job-logs', 'batch-1-0-1-0'), encodeFrame(FRAME.stdout, 'a\nb\n'));
  const frames = await readReleasedLog(dir, taskId('batch-1-0-1-0'), 1);
  expect(frames?.map(({ body }) => Buffer.from(body).toString())).toEqual(['b\n']);
});
