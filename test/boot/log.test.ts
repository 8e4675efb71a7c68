import { execFileSync } from 'node:child_process';
import { mkdtempSync } from 'node:fs';
import { open, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { createBootLog } from '#boot/log.ts';

test('does not wait for an output that takes no writes, and keeps the first megabyte in order', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'boot-log-'));
  onTestFinished(() => rm(dir, { recursive: true }));
  execFileSync('mkfifo', [join(dir, 'pipe')]);
  const pipe = await open(join(dir, 'pipe'), 'r+');
  onTestFinished(() => pipe.close());
  const log = createBootLog(pipe.fd);
  for (let n = 0; n < 2000; n++) log.info({ n }, 'x'.repeat(1000));
  let text = '';
  const readUntil = async (isDone: () => boolean) => {
    while (!isDone()) {
      const { buffer, bytesRead } = await pipe.read();
      text += buffer.toString('utf8', 0, bytesRead);
    }
  };
  await readUntil(() => text.length > 1024 ** 2);
  log.warn({ n: 'last' }, 'end');
  await readUntil(() => text.endsWith('"end"}\n'));
  const numbers = text
    .trim()
    .split('\n')
    .map((line) => JSON.parse(line).n);
  expect(numbers).toEqual([...Array(numbers.length - 1).keys(), 'last']);
  expect(numbers.length).toBeLessThan(1000);
});

test('writes every line before the process exits', () => {
  const module = new URL('../../src/boot/log.ts', import.meta.url);
  const program = `const log = (await import('${module}')).createBootLog(1);
    for (const message of ['a', 'b', 'c']) log.info({}, message);
    process.exit(0);`;
  const flags = ['--input-type=module', '-e', program];
  const lines = String(execFileSync(process.execPath, flags)).trim().split('\n');
  expect(lines.map((line) => JSON.parse(line).msg).sort()).toEqual(['a', 'b', 'c']);
});
