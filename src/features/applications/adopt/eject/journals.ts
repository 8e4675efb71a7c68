import { lstat, open, rename, rm } from 'node:fs/promises';
import { runProgram } from '#adapters/process/run-program.ts';
import { JOURNAL_DIRECTORY, LINKED_DATABASE } from '#model/databases.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';

// Docker binds a SQLite file without the directory in which the cluster has kept its journal (adapters/docker/database-links.ts).

/** A rollback journal begins with this byte while its transaction is open. */
const HOT_JOURNAL = 0xd9;
const CHECKPOINT = `const { DatabaseSync } = require('node:sqlite');
  const database = new DatabaseSync(process.argv[1]);
  const { busy } = database.prepare('pragma wal_checkpoint(truncate)').get();
  database.close();
  process.exitCode = busy;`;

/** Writes the commits that a service has left in its write-ahead log into `file`, which is a copy that nothing uses. */
export async function applyJournal(file: string, label: string, signal: AbortSignal): Promise<void> {
  const directory = file + JOURNAL_DIRECTORY;
  if (!(await lstat(directory).catch(ignoreEnoent))?.isDirectory() || !(await lstat(file)).isFile()) return;
  // It is not replayed, because it can name other files that SQLite would then delete.
  if ((await firstByteOf(`${directory}/${LINKED_DATABASE}-journal`)) === HOT_JOURNAL)
    throw new TaskOrgError('busy', `the service of ${label} was stopped in the middle of a transaction`, {
      hint: 'let it run, and run task-org eject again',
    });
  const log = `${directory}/${LINKED_DATABASE}-wal`;
  if ((await firstByteOf(log)) === undefined) return;
  await rm(`${file}-wal`, { force: true });
  await rename(log, `${file}-wal`);
  await runProgram([process.execPath, '--no-warnings', '-e', CHECKPOINT, file], { signal });
}

/** Undefined unless the path is a regular file with content. */
async function firstByteOf(path: string): Promise<number | undefined> {
  const found = await lstat(path).catch(ignoreEnoent);
  if (!found?.isFile() || found.size === 0) return undefined;
  const handle = await open(path);
  try {
    return (await handle.read(Buffer.alloc(1), 0, 1, 0)).buffer[0];
  } finally {
    await handle.close();
  }
}
