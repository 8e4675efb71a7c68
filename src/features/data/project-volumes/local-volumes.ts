import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Static, Type } from 'typebox';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { hasErrno } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { checker } from '#model/record-schemas.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';
import { nodeName } from '#services/api/views.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';

// Deletes the volumes of removed tasks that had no backups. No record says which machines have them, so all are asked.

export const METHOD_DELETE_VOLUMES = 'mounts.delete-volumes';
/** A removed task's container holds its volumes for a moment. */
const RETRY = { attempts: 40, pauseMs: 500 } as const;
const ASK_MS = 120_000;

const Name = Type.String({ pattern: NAME_PATTERN });
const LocalVolume = Type.Object({ task: Name, volume: Name });
export type LocalVolume = Static<typeof LocalVolume>;
const checkRequest = checker(Type.Array(LocalVolume));
const checkAnswer = checker(Type.Boolean());

type Context = Pick<FeatureContext, 'driver' | 'transport' | 'runtime' | 'clusterId' | 'dataDir' | 'log'>;

/** Whether `name` is `prefix`, the number of a slot, and `suffix`. */
const hasSlotBetween = (name: string, prefix: string, suffix: string): boolean =>
  name.startsWith(prefix) &&
  name.endsWith(suffix) &&
  /^\d+$/.test(name.slice(prefix.length, name.length - suffix.length));

async function deleteDirectories({ dataDir }: Context, volumes: readonly LocalVolume[]): Promise<void> {
  const root = join(dataDir, 'volumes');
  const sets = await readdir(root).catch((error: unknown) => (hasErrno(error, 'ENOENT') ? [] : Promise.reject(error)));
  for (const { task, volume } of volumes)
    for (const set of sets.filter((name) => hasSlotBetween(name, `${task}.`, '')))
      await rm(join(root, set, volume), { recursive: true, force: true });
}

/** Returns false if the engine is down. */
async function deleteInEngine({ clusterId }: Context, volumes: readonly LocalVolume[]): Promise<boolean> {
  const { askEngine } = await import('./local-engine.ts');
  const isWanted = (name: string): boolean =>
    volumes.some(({ task, volume }) => hasSlotBetween(name, `taskorg-${clusterId.slice(0, 8)}-${task}.`, `-${volume}`));
  const isDone = await askEngine(true, async (docker) => {
    for (const { Name: name } of (await docker.listVolumes()).Volumes ?? [])
      if (isWanted(name)) await docker.getVolume(name).remove();
    return true;
  });
  return isDone === true;
}

/** Returns whether this machine has none of them any more. Nothing is deleted while a task has one of the names. */
async function deleteHere(ctx: Context, volumes: readonly LocalVolume[]): Promise<boolean> {
  async function attempt(): Promise<boolean> {
    if (volumes.some(({ task }) => ctx.driver.peer.state().taskNames.has(task))) return false;
    await deleteDirectories(ctx, volumes);
    return ctx.runtime('docker') === undefined || (await deleteInEngine(ctx, volumes));
  }
  for (let i = 0; i < RETRY.attempts; i++) {
    const isDone = await attempt().catch((error: unknown) =>
      ctx.log.debug({ error: String(error) }, 'deletion of volumes postponed'),
    );
    if (isDone === true) return true;
    await sleep(RETRY.pauseMs);
  }
  return false;
}

export const answerDeleteVolumes = async (ctx: Context, payload: Uint8Array): Promise<Uint8Array> =>
  encodeCbor(await deleteHere(ctx, readMessage(payload, checkRequest, METHOD_DELETE_VOLUMES, LIMITS.rpcFrameBytes)));

/** Returns the names of the machines that have not confirmed the deletion. */
export async function deleteLocalVolumes(ctx: Context, volumes: readonly LocalVolume[]): Promise<string[]> {
  const { peer } = ctx.driver;
  const options = { timeoutMs: ASK_MS, payload: encodeCbor(volumes) };
  async function ask(node: NodeId): Promise<boolean | undefined> {
    if (node === peer.self) return await deleteHere(ctx, volumes);
    if (peer.members().get(node)?.status !== 'alive') return undefined;
    return await tryAsk<boolean>(ctx.transport, node, METHOD_DELETE_VOLUMES, checkAnswer, options);
  }
  const nodes = [...peer.state().peers.keys()];
  const answers = await Promise.all(nodes.map(ask));
  return nodes.flatMap((node, i) => (answers[i] === true ? [] : nodeName(peer, node))).sort();
}
