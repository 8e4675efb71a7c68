import { closeSync, mkdtempSync, openSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import * as promises from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { fileReplacer } from '#boot/replace-file.ts';

vi.mock('node:fs/promises', { spy: true });

function newDir(parent: string): string {
  const dir = mkdtempSync(join(parent, 'replace-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  return dir;
}

it.each([tmpdir(), '/dev/shm'])('replaces a file in %s without changing what a reader has open', async (parent) => {
  const dir = newDir(parent);
  const path = join(dir, 'guard');
  const replace = fileReplacer(dir);
  await replace('guard', 'first');
  const reader = openSync(path, 'r');
  onTestFinished(() => closeSync(reader));
  vi.mocked(promises.rename).mockClear();
  const seen: string[] = [];
  for (const content of ['second', 'third'])
    await replace('guard', content, () => seen.push(readFileSync(path, 'utf8')));
  expect(seen).toEqual(['second', 'third']);
  expect(readFileSync(reader, 'utf8')).toBe('first');
  expect(readdirSync(dir)).toEqual(['guard']);
  // A rename over the old file would wait for the disk.
  expect(promises.rename).not.toHaveBeenCalled();
});

it('does not use the thread pool on a tmpfs', async () => {
  vi.mocked(promises.writeFile).mockClear();
  await fileReplacer(newDir('/dev/shm'))('guard', 'first');
  expect(promises.writeFile).not.toHaveBeenCalled();
});
