import { copyFileSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { expect, it, onTestFinished } from 'vitest';
import { applyJournal } from '#features/applications/adopt/eject/journals.ts';

const NEVER = new AbortController().signal;

/** A volume as a killed service leaves it: two commits are only in the write-ahead log. */
function volume(): string {
  const dir = mkdtempSync(join(tmpdir(), 'journals-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const live = new DatabaseSync(join(dir, 'live'));
  live.exec('pragma journal_mode=wal; create table r(n); insert into r values (1); insert into r values (2)');
  mkdirSync(join(dir, 'content-task-org'));
  copyFileSync(join(dir, 'live'), join(dir, 'content'));
  copyFileSync(join(dir, 'live-wal'), join(dir, 'content-task-org/database-wal'));
  live.close();
  return dir;
}

it('gives Docker one file that has every commit', async () => {
  const dir = volume();
  await applyJournal(join(dir, 'content'), 'app.db', NEVER);
  copyFileSync(join(dir, 'content'), join(dir, 'ejected'));
  const ejected = new DatabaseSync(join(dir, 'ejected'));
  expect(ejected.prepare('select count(*) as n from r').get()?.n).toBe(2);
  ejected.close();
});

it('refuses a file with half a transaction', async () => {
  const dir = volume();
  writeFileSync(join(dir, 'content-task-org/database-journal'), Buffer.from([0xd9, 0xd5]));
  await expect(applyJournal(join(dir, 'content'), 'app.db', NEVER)).rejects.toMatchObject({ code: 'busy' });
});
