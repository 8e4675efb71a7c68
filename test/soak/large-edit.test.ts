import { expect, it, onTestFinished } from 'vitest';
import { DOCUMENT_LIMITS, documentWorker } from '#adapters/worker/documents.ts';
import type { editReaders } from '#features/applications/rolling-updates/worker.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const list = (length: number, item: string): string => `[${Array(length).fill(item)}]`;
const read = documentWorker<typeof editReaders>('edits');

it('refuses an edit that needs too much memory, and reads the next', async () => {
  const { call } = await recordsApi();
  await call('POST', '/tasks', { name: 'a', command: 'true' });
  const { version } = await call('GET', '/tasks/a/definition');
  const edit = (text: string) => call('PUT', '/tasks/a/definition', { version, text, dryRun: true });
  const large = edit(`name: a\nargs: ${list(490, list(1000, '1'))}\n`);
  const small = edit('name: a\ncommand: sleep 1\n');
  expect((await large).error).toMatchObject({ code: 'too_large', message: expect.stringContaining('128 MiB') });
  expect((await small).steps).toMatchObject([{ task: 'a', action: 'update' }]);
});

it('reads a megabyte of the densest valid tasks', async () => {
  const words = list(256, '1');
  const env = `{${Array.from({ length: 450 }, (_, i) => `K${i.toString(36)}: 1`)}}`;
  const fields = `command: ${words}\nargs: ${words}\nenv: ${env}\nbackup: {before: ${list(64, '1')}}\nvolumes: ['a:/a']\n`;
  const text = Array.from({ length: 200 }, (_, i) => `name: t${i}\n${fields}`).join('---\n');
  expect(text.length).toBeGreaterThan(850_000);
  expect(await read('documents', { text, stack: { name: 's', maxTasks: 200 } })).toHaveLength(200);
});

it('ends the worker when a document takes too long', async () => {
  const { timeMs } = DOCUMENT_LIMITS;
  const allow = (ms: number): void => void Object.assign(DOCUMENT_LIMITS, { timeMs: ms });
  onTestFinished(() => allow(timeMs));
  allow(1);
  await expect(read('documents', { text: list(100, list(1000, '1')) })).rejects.toThrow('s to read');
  allow(timeMs);
  await expect(read('documents', { text: '{name: a, command: sleep}' })).resolves.toHaveLength(1);
});

it('refuses documents beyond those that may wait', async () => {
  const readOne = () => read('documents', { text: '{name: a, command: sleep}' });
  const waiting = Array.from({ length: DOCUMENT_LIMITS.waiting }, readOne);
  await expect(readOne()).rejects.toMatchObject({ code: 'busy', retryable: true });
  await Promise.all(waiting);
  await expect(readOne()).resolves.toHaveLength(1);
});
