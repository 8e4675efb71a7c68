import { dirname } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { listFiles, restorePath } from '#features/data/backup-files/cli.ts';
import { listTargets, loadSnapshotRestores } from '#features/data/offsite/cli.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { quoteWord } from '#model/shell-words.ts';
import { findOnHost } from '#terminal/host-path.ts';
import { findDataPlace } from '#terminal/named-volume.ts';
import { note } from '#terminal/output.ts';
import { askForChoice, namesLike } from './choices.ts';
import { withSnapshot } from './from-snapshot.ts';
import { explainInterrupt, optionsOf, untilHealthy, untilRunning } from './outcome.ts';
import { type Flags, hasSourceFlags, invalid } from './request.ts';

// One file or folder.

/** The peers read the cluster's own targets, and can then add files while the task runs. */
async function isReadByPeers(client: ApiClient, flags: Flags): Promise<boolean> {
  if (hasSourceFlags(flags)) return false;
  return flags.from === undefined || (await listTargets(client)).items.some(({ name }) => name === flags.from);
}

async function restoreFromLocation(client: ApiClient, text: string, flags: Flags): Promise<void> {
  const { source: task, path } = await findDataPlace(client, text);
  if (flags.wholeDatabase)
    throw invalid(
      "--whole-database needs a backup or a target of the cluster's own",
      "restore the database's folder with --delete",
    );
  await withSnapshot(client, quoteWord(text), flags, async (source) => {
    const restores = await loadSnapshotRestores();
    await restores.restorePath(
      client,
      source,
      { task, path },
      { ...optionsOf(flags), mayDelete: flags.delete === true, partOfDatabase: flags.partOfDatabase },
    );
    if (!flags.dryRun) await untilRunning(client, { kind: 'task', name: task });
  });
}

async function requireTask(client: ApiClient, name: string): Promise<void> {
  const route = `/v1/tasks/${encodeURIComponent(name.replace(/\.\d+$/, ''))}`;
  if ((await client.get(route).catch(ignoreNotFound)) !== undefined) return;
  throw new TaskOrgError('not_found', `there is no task ${name} to restore the path into`, {
    hint: `${await namesLike(client, name)}. If it was removed, run task-org up first, restore its whole stack, or copy the path to this machine with task-org offsite cp`,
  });
}

/** The peer never writes to a host path, so its owner copies the files there. */
async function expectNoHostPath(client: ApiClient, task: string, text: string): Promise<void> {
  const found = await findOnHost(client, text);
  if (found === undefined) return;
  const { node, path, source } = found;
  const to = source.endsWith('/.') ? path : dirname(path);
  throw new TaskOrgError('refused', `${text} is ${path} on ${node}, to which only a command on that machine writes`, {
    hint: `find its version with task-org volume files ${quoteWord(text)} --versions, stop ${task}, and run there: sudo task-org volume cp -a --backup ID ${quoteWord(source)} ${quoteWord(to)}`,
  });
}

export async function restoreOnePath(client: ApiClient, text: string, given: Flags): Promise<void> {
  const task = text.slice(0, text.indexOf(':'));
  await requireTask(client, (await findDataPlace(client, text)).source);
  await expectNoHostPath(client, task, text);
  const isByPeers = await isReadByPeers(client, given);
  explainInterrupt(given, isByPeers ? text : undefined);
  if (!isByPeers) return restoreFromLocation(client, text, given);
  const flags = { ...given, ...(given.from !== undefined && { offsite: true as const }) };
  const restarted = await restorePath(client, text, flags);
  if (restarted !== 'needs-version') {
    for (const name of restarted) await untilHealthy(client, name);
    return;
  }
  note(
    'Each line has a backup with that version, when the version was last backed up, and its mode, owner, size and time:',
  );
  await listFiles(client, text, { ...flags, versions: true });
  askForChoice(flags, `task-org restore ${quoteWord(text)}${flags.offsite ? ' --offsite' : ''}`);
  note(`To find deleted files: task-org volume files ${quoteWord(task)} --deleted`);
}
