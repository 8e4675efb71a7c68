import { stat } from 'node:fs/promises';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { engineDirectories } from '#adapters/docker/images/engine-directories.ts';
import { tryProgram } from '#adapters/process/run-program.ts';
import { allocatedFor, hasSpareInodes, roomFor } from '#core/space/ledger.ts';
import { peerName } from '#core/state/peer-name.ts';
import { formatBytes } from '#model/human-units.ts';
import { canMount, isWorthMounting, type MachineContext, sourceOf } from './parts.ts';
import type { DataPlan } from './messages.ts';

// A test stack uses only spare disk space, which is what remains after every reserve, promise and standby.

/** For what the services write when they start. */
const WRITES_BYTES = 64 * 2 ** 20;
const MEASURE_TIMEOUT_MS = 3000;

/** On the disk of `dir`, by default the data directory. Negative if something else would soon have to give way. */
export async function spareBytes({ blobs: { space } }: MachineContext, dir?: string): Promise<number> {
  const signal = AbortSignal.timeout(MEASURE_TIMEOUT_MS);
  const [ledger, standbys] = await Promise.all([space.ledger(dir), space.reclaimable(['standby'], signal, dir)]);
  if (!hasSpareInodes(ledger, 0)) return -1;
  // A standby is kept only while half its size stays spare.
  return roomFor('standby', ledger) - Math.max(0, ...standbys.map(({ bytes }) => bytes / 2));
}

/** One directory on each further disk of the engine, where containers write outside their volumes. */
export async function engineDisks({ dataDir, runtime }: MachineContext, signal: AbortSignal): Promise<string[]> {
  // A machine may have no engine that answers.
  const dirs = runtime('docker') ? await engineDirectories(new EngineApi(), signal).catch(() => []) : [];
  const disks = new Map<number, string>();
  for (const dir of dirs) disks.set((await stat(dir)).dev, dir);
  disks.delete((await stat(dataDir)).dev);
  return [...disks.values()];
}

/** Why the machine cannot take `fileBytes` of files, and `chunkBytes` in its chunk store. */
export async function shortageOf(
  ctx: MachineContext,
  { fileBytes, chunkBytes }: { readonly fileBytes: number; readonly chunkBytes: number },
  signal: AbortSignal,
): Promise<string | undefined> {
  const { peer } = ctx.driver;
  const describe = (what: string, bytes: number, needed: number): string =>
    `${peerName(peer.state(), peer.self)} has ${formatBytes(Math.max(0, bytes))} of ${what}, and the test stack needs ${formatBytes(needed)}`;
  const [spare, needed] = [await spareBytes(ctx), fileBytes + chunkBytes + WRITES_BYTES];
  if (spare < needed) return describe('spare disk space', spare, needed);
  for (const dir of await engineDisks(ctx, signal)) {
    const bytes = await spareBytes(ctx, dir);
    if (bytes < WRITES_BYTES) return describe(`spare disk space in ${dir}`, bytes, WRITES_BYTES);
  }
  const available = chunkBytes === 0 ? 0 : (await ctx.blobs.usage(signal)).availableBytes;
  return available < chunkBytes ? describe('room for backups', available, chunkBytes) : undefined;
}

/** What the restores of a test stack take. A part that cannot be read counts as empty, because the test stack's start reports that better. */
export async function needsOf(ctx: MachineContext, { snapshots, parts }: DataPlan, signal: AbortSignal) {
  const needs = { fileBytes: 0, chunkBytes: 0 };
  for (const { snapshot: index, from } of parts) {
    const snapshot = snapshots[index];
    if (snapshot === undefined) continue;
    const survey = await sourceOf(ctx, snapshot, signal)
      .then((source) => ctx.blobs.paths.call('survey', [source], { path: from }, signal))
      .catch(() => void signal.throwIfAborted());
    if (survey === undefined || (canMount() && isWorthMounting(survey))) continue;
    needs.fileBytes += allocatedFor(survey);
    if (!snapshot.holders.includes(ctx.driver.peer.self)) needs.chunkBytes += survey.sizeBytes;
  }
  return needs;
}

/** The disk space of a directory, without the mounts in it. 0 if it has too many files to count in time. */
export async function usedBytes(dir: string): Promise<number> {
  // It also fails, after printing the total, if a file vanishes meanwhile.
  const { stdout } = await tryProgram(['du', '-skx', dir], { timeoutMs: MEASURE_TIMEOUT_MS });
  return (Number.parseInt(stdout, 10) || 0) * 1024;
}
