import { randomBytes } from 'node:crypto';
import type { ApiClient } from '#client/api-client.ts';
import type { AdoptionChoices } from '#core/state/adoptions.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { checkDirectory } from '#features/data/live-folders/client.ts';
import { expectUnused } from '#features/data/project-volumes/client.ts';
import { retireContainers } from '../docker/containers.ts';
import type { AdoptMove } from '../moves/journal.ts';
import { settleAdoption } from '../moves/settle-adoption.ts';
import type { SettleContext } from '../moves/settle.ts';
import { containersUsing } from '../moves/shared-folder.ts';
import { folderTask, type SharedFolder } from '../plan/shared-folders.ts';
import { listMachines, loadsOf } from '../plan/space.ts';
import type { LocalPeer } from '../schemas.ts';
import { copyAhead } from './copy-data.ts';
import { say, whileUnavailable, withJournal } from './local-move.ts';

// Adopts a shared folder, with the steps of a project's adoption. Docker's containers then go on with it as a live folder.

const START_MS = 120_000;

/** Deploys the holder of the folder's volume, and returns the deployment and the plan of the copy. */
async function begin(client: ApiClient, peer: LocalPeer, folder: SharedFolder, attempt: string) {
  const { name, path, dockerVolume, size } = folder;
  const machines = await listMachines(client, peer);
  const { canReplicate } = machines[0];
  const { document, spec } = folderTask(folder, machines);
  const choices: AdoptionChoices = {
    replication: canReplicate,
    binds: [],
    volumes: [],
    sharedFolder: { path, ...(dockerVolume !== undefined && { dockerVolume }) },
    holders: [{ task: name, sizeBytes: size?.bytes ?? 0 }],
  };
  await checkDirectory(client, path, { stack: name, isBind: true });
  const deployment = { tasks: [document], source: path, hasAdoptionChoices: true };
  await client.json('PUT', `/v1/stacks/${name}/adoption`, { attempt, choices, deployment });
  const copies = [{ task: name, volume: name, source: path, ...(size && { size }) }];
  const loads = await loadsOf([spec], copies, peer.dataDir);
  return { deployment, plan: { name, copies, loads, machines, prepared: { draft: { tasks: [{ spec }] } } } };
}

/** Throws unless the cluster has the folder afterwards. Docker's containers run again in either case. */
export const adoptFolder = (client: ApiClient, peer: LocalPeer, folder: SharedFolder): Promise<void> =>
  withJournal(client, peer, folder.name, (ctx, interrupted) => moveFolderIn(ctx, peer, folder, interrupted));

async function moveFolderIn(
  ctx: SettleContext,
  peer: LocalPeer,
  folder: SharedFolder,
  signal: AbortSignal,
): Promise<void> {
  const { client, journal } = ctx;
  const { name, path } = folder;
  const attempt = randomBytes(16).toString('hex');
  say(`moving the shared folder ${path} into the cluster, as ${name}`);
  const { deployment, plan } = await begin(client, peer, folder, attempt);
  const data = await copyAhead(client, peer, plan, signal);
  let move: AdoptMove = {
    kind: 'adopt',
    attempt,
    step: 'stopping',
    containers: await containersUsing(path),
    tasks: [{ name, mustBeHealthy: false }],
    timeoutMs: START_MS,
  };
  await journal.write(move);
  let failure: unknown;
  try {
    if (move.containers.length > 0) say(`stopping ${move.containers.map((one) => one.name).join(', ')} for a moment`);
    await retireContainers([move.containers]);
    await expectUnused([path]);
    const sharedFolder = { directory: path, copiedAt: Date.now() };
    await data.finish();
    await expectUnused([path], 0);
    signal.throwIfAborted();
    const asked: AdoptMove = { ...move, step: 'asked', sharedFolder };
    await journal.write(asked);
    move = asked;
    await client.json('PUT', `/v1/stacks/${name}`, {
      ...deployment,
      adoption: { step: 'start', attempt, basis: data.basis },
    });
  } catch (error) {
    failure = signal.aborted ? signal.reason : error;
  }
  const result = await whileUnavailable(() => settleAdoption(ctx, move, signal));
  if (result.side === 'cluster') return;
  const reason = result.failure ?? toTaskOrgError(failure ?? 'the adoption was cancelled').message;
  throw new TaskOrgError('refused', `the shared folder ${path} stays on this machine: ${reason}`, {
    hint: `run task-org adopt again to go on; task-org compose -p ${name} down -v deletes what was copied`,
    cause: failure,
  });
}
