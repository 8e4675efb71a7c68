import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { RELEASE } from '#adapters/host/own-release.ts';
import { isRunning, nameProcess, readProcessFile, writeProcessFile } from '#adapters/process/process-file.ts';
import type { ChunkId } from '#model/backups.ts';
import { hasCode } from '#model/errors.ts';
import { commit } from '#services/commit.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { releasesDir } from '#features/cluster/local-install/client.ts';
import { artifactName } from '#features/cluster/local-install/model.ts';
import {
  endUpgrade,
  latestUpgrade,
  machinesIn,
  setMachine,
  type Upgrade,
  upgradeFiles,
  upgradeMachines,
} from './core.ts';
import { MAX_DETAIL_LENGTH, type Outcome, STORED_FILE } from './model.ts';
import { describeInstallation, discardRelease, isInstalled, testStart, unpack } from './prepare.ts';
import { expectSpace, needsOf, unpackedBytes } from './space.ts';
import { readTrial, trialDir, upgraderFile, writeTrial } from './trial-file.ts';
import { fetchFile } from './witness-file.ts';

// This machine's part in an upgrade. It goes by the records and the trial file alone, so any agent can continue it.

const POLL_MS = 250;
const FETCH_RETRY_MS = 5000;
const MAX_UPGRADER_STARTS = 3;
const UPGRADER = fileURLToPath(new URL('./upgrader.js', import.meta.url));

async function prepare(
  ctx: FeatureContext,
  blobs: BlobService,
  upgrade: Upgrade,
  signal: AbortSignal,
): Promise<Outcome> {
  const { id, release, timeoutMs } = upgrade;
  const { format, obstacle = '' } = describeInstallation(ctx);
  if (RELEASE === release.id && (await isInstalled(release.id)))
    return { state: 'upgraded', detail: 'it had this release already' };
  if (format === undefined) return { state: 'skipped', detail: obstacle };
  const state = ctx.driver.peer.state();
  const sha256 = upgrade.files.find((file) => file.arch === process.arch && file.format === format)?.sha256;
  const stored = upgradeFiles.get(state, sha256 ?? '');
  if (stored === undefined)
    return { state: 'skipped', detail: `the release lacks ${artifactName(release.version, process.arch, format)}` };
  const root = stored.root as ChunkId;
  for (const left of [trialDir(ctx.dataDir), join(releasesDir(), `${release.id}.new`)])
    await rm(left, { recursive: true, force: true });
  const archives = stored.holders.includes(ctx.driver.peer.self) ? 1 : 2;
  await expectSpace(ctx, blobs.space, needsOf(ctx, format, archives), signal);
  const hasKey = ctx.dataKeys.length > 0;
  try {
    if (!hasKey) await fetchFile(ctx, sha256 ?? '', trialDir(ctx.dataDir), signal);
    else await blobs.get({ root, holders: [...stored.holders, ...machinesIn(state, 'upgraded')] }, signal);
  } catch (error) {
    if (!hasCode(error, 'not_found', 'unreachable', 'timeout')) throw error;
    return { state: 'preparing', detail: `waiting for a machine that has the release: ${(error as Error).message}` };
  }
  if (hasKey) await blobs.trees.restore(root, [{ name: STORED_FILE.part, path: trialDir(ctx.dataDir) }], signal);
  const file = join(trialDir(ctx.dataDir), STORED_FILE.name);
  await expectSpace(ctx, blobs.space, needsOf(ctx, format, 0, await unpackedBytes(file, format)), signal);
  const dir = await unpack(file, format, release.id, signal);
  await testStart(dir, join(ctx.dataDir, 'run', 'upgrade-test.pid'), timeoutMs, signal);
  writeTrial(ctx.dataDir, { id, release: release.id, dir, timeoutMs, ...(format === 'deb' && { deb: file }) });
  return { state: 'restarting', detail: '' };
}

/** Ends a stopped upgrade whose release was then installed here by hand. It would keep the cluster version from rising. */
export async function endIfInstalled({ driver, clock }: FeatureContext): Promise<void> {
  const upgrade = latestUpgrade(driver.peer.state());
  if (upgrade?.state !== 'stopped' || !(await isInstalled(upgrade.release.id))) return;
  // Without a master this fails, and is tried again when the records change.
  await driver.propose(
    endUpgrade.create({ by: driver.peer.self, at: clock.wall() }, { id: upgrade.id, state: 'cancelled' }),
  );
}

export async function takeTurn(
  ctx: FeatureContext,
  blobs: BlobService,
  isOwnTurn: () => boolean,
  signal: AbortSignal,
): Promise<void> {
  const { driver, dataDir, log } = ctx;
  const { self } = driver.peer;
  const pidFile = upgraderFile(dataDir);
  let upgraderStarts = 0;

  async function followTrial(id: number): Promise<Outcome | undefined> {
    const trial = readTrial(dataDir);
    if (trial?.id === id && trial.outcome) return trial.outcome;
    if (trial?.id !== id || upgraderStarts++ >= MAX_UPGRADER_STARTS)
      return { state: 'failed', detail: `the trial cannot be run or recorded; check the disk of ${dataDir}` };
    const child = spawn(process.execPath, [UPGRADER, dataDir], { detached: true, stdio: 'ignore', cwd: '/' });
    child.unref();
    if (child.pid !== undefined) writeProcessFile(pidFile, nameProcess(child.pid));
    await once(child, 'spawn');
    return undefined;
  }

  async function step(): Promise<void> {
    const upgrader = readProcessFile(pidFile);
    // The records of an agent that has just started may be old.
    if ((upgrader && isRunning(upgrader)) || !(await driver.readCurrent()).ok || !isOwnTurn()) return;
    // A peer that is stopping may be taking its last backups, and must not be started again.
    if (driver.peer.state().peers.get(self)?.maintenance !== undefined) return;
    const upgrade = latestUpgrade(driver.peer.state()) as Upgrade;
    const before = upgradeMachines.get(driver.peer.state(), self) as Outcome;
    const next = await (before.state === 'preparing'
      ? prepare(ctx, blobs, upgrade, signal)
      : followTrial(upgrade.id)
    ).catch((error: Error): Outcome => ({ state: 'failed', detail: error.message }));
    if (next === undefined || signal.aborted) return;
    const detail = next.detail.slice(0, MAX_DETAIL_LENGTH).toWellFormed();
    if (next.state !== before.state || detail !== before.detail) {
      const body = { id: upgrade.id, node: self, from: before.state, state: next.state, detail };
      await commit(driver, 'the upgrade', setMachine.create({ by: self, at: ctx.clock.wall() }, body));
      log.info({ release: upgrade.release.id, state: next.state, detail }, 'upgrade');
    }
    if (next.state === 'preparing') await delay(FETCH_RETRY_MS, undefined, { signal });
    else if (next.state !== 'restarting') {
      await rm(trialDir(dataDir), { recursive: true, force: true });
      if (next.state === 'failed') await discardRelease(upgrade.release.id);
    }
  }

  for (; isOwnTurn() && !signal.aborted; await delay(POLL_MS))
    await step().catch((error: unknown) => log.debug({ error: String(error) }, 'upgrade postponed'));
}
