import { rm, rmdir } from 'node:fs/promises';
import { hasErrno } from '#model/errors.ts';
import { engine, resumeContainers } from '../docker/containers.ts';
import { listContainers } from '../docker/inventory.ts';
import type { SettleContext } from '../moves/context.ts';
import { mountSharedFolder } from '../moves/shared-folder.ts';
import { arePortsClosed, openPorts } from './closed-ports.ts';
import {
  hasStarted,
  inspectContainers,
  lanNetworks,
  restoreNames,
  startProject,
  wasExposed,
} from './docker-project.ts';
import { restoreFolders } from './live-folders.ts';
import type { EjectMove, EjectOutcome } from './schemas.ts';
import { moveFiles } from './switch-files.ts';

// Finishes or undoes an eject, in the command or, if the command has died, in the peer. README.md says why only one side runs.

export interface EjectResult {
  readonly side: 'cluster' | 'docker';
  /** Why Docker does not run the project, or not all of it. */
  readonly failure?: string | undefined;
  /** Where the former files of the destinations are now. */
  readonly older: readonly { readonly label: string; readonly path: string }[];
}

const removeTree = (path: string): Promise<void> => rm(path, { recursive: true, force: true });

/** Removes an empty directory. Returns true if something is left at the path. */
const removeIfEmpty = (path: string): Promise<boolean> =>
  rmdir(path).then(
    () => false,
    (error: unknown) => !hasErrno(error, 'ENOENT'),
  );

/** Throws if the peer or the engine does not answer. */
export async function settleEjection({ client, journal, say, signal }: SettleContext): Promise<EjectResult> {
  const { stack } = journal;
  const end = async (outcome: EjectOutcome): Promise<boolean> =>
    (await client.json<{ isEjected: boolean }>('POST', `/v1/stacks/${stack}/ejection/end`, { outcome }, signal))
      .isEjected;
  const isEjected = await end('decide');
  // The journal is read only now, because the peer may write to it until `decide` is answered.
  const move = (await journal.read()) as EjectMove;
  const resumeUsers = async (): Promise<void> => {
    for (const error of await resumeContainers(move.sharedFolder?.containers ?? [])) say(error);
  };
  if (isEjected && move.start) say(`starting ${stack} under Docker`);
  const failure = isEjected && move.start ? await startProject(stack, move, signal) : undefined;
  const containers = await inspectContainers(stack, move);
  const around = { arePortsClosed: await arePortsClosed(stack), lan: await lanNetworks(), all: await listContainers() };
  const mayHaveWrites = containers.some((one) => (isEjected ? wasExposed(stack, one, around) : hasStarted(one)));
  if ((isEjected && failure === undefined) || (mayHaveWrites && move.step === 'filling')) {
    await openPorts(stack);
    await resumeUsers();
    await end('started');
    const older: EjectResult['older'][number][] = [];
    for (const { label, staging, aside } of move.copies) {
      await removeTree(staging);
      if (await removeIfEmpty(aside)) older.push({ label, path: aside });
    }
    await journal.clear();
    return {
      side: 'docker',
      failure: isEjected ? failure : 'its containers were started before the eject was complete',
      older,
    };
  }
  const isKept = move.step === 'filling' || move.step === 'restoring';
  // The staging directories are removed first, so that a full disk has room for the remaining steps.
  if (move.step === 'copying') for (const { staging } of move.copies) await removeTree(staging);
  for (const { Id } of containers.filter((one) => isEjected || !hasStarted(one)))
    await engine()
      .getContainer(Id)
      .remove({ force: true, v: move.step === 'copying' });
  await restoreNames(stack);
  await openPorts(stack);
  if (isEjected) {
    await end('failed');
    say(`Docker could not start ${stack}, so the cluster runs it again`);
  }
  if (move.step === 'filling') {
    await moveFiles(move.copies, 'destination', 'source');
    await journal.write({ ...move, step: 'restoring' });
  }
  await moveFiles(move.copies, 'aside', 'destination');
  for (const { label, staging, aside, destination, isNew } of move.copies) {
    if (isKept) say(`the copy of ${label} that was made for Docker is kept in ${staging}`);
    else await removeTree(staging);
    await removeIfEmpty(aside);
    if (isNew) await removeIfEmpty(destination);
  }
  await restoreFolders(client, move.folders ?? [], say);
  // If this fails, the journal stays and the peer tries again, since the containers must not write to the old files.
  if (move.sharedFolder && move.folders?.length) await mountSharedFolder(client, stack, move.sharedFolder);
  await resumeUsers();
  await journal.clear();
  return { side: 'cluster', failure, older: [] };
}
