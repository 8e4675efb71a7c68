import { statfs } from 'node:fs/promises';
import { join } from 'node:path';
import { Type } from 'typebox';
import { currentStoreLog, preallocateStoreLog, releaseReserve, takeReserve } from '#adapters/data-dir/reserve.ts';
import { isReadOnly } from '#adapters/host/read-only.ts';
import { needOfDisk } from '#core/space/give-way.ts';
import { roomFor } from '#core/space/ledger.ts';
import { startRounds } from '#services/rounds.ts';
import { discardedVolumes } from '#core/state/replicated-volumes.ts';
import { trashEntries } from '#core/state/trash.ts';
import { encodeCbor } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { fields, route } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { findNode, nodeName } from '#services/api/views.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import { createDiskChecks } from './checks.ts';
import { DiskUsage, MachineUsage } from './schemas.ts';
import type { UsageSources } from './usage.ts';

/** How often the engine is asked for its directory: while that is unknown, and afterwards. */
const ASK_ENGINE_MS = { unknown: 10_000, known: 600_000 } as const;
const WATCH_MS = { usual: 3_000, inVain: 30_000 } as const;
const ENGINE_TIMEOUT_MS = 5_000;
const METHOD_USAGE = 'disk.usage';
const USAGE_TIMEOUT_MS = 8_000;
const checkUsage = checker(DiskUsage);

export function createDiskSpaceService(ctx: FeatureContext, sources: UsageSources): FeatureService {
  const { dataDir, driver, transport, runtime, clock, log } = ctx;
  let report: Promise<() => Promise<DiskUsage>> | undefined;
  let engineDirs: readonly string[] = [];
  let askAt = 0;

  async function askEngine(): Promise<void> {
    askAt = clock.mono() + ASK_ENGINE_MS.unknown;
    const { engineDirectories } = await import('#adapters/docker/images/engine-directories.ts');
    const { EngineApi } = await import('#adapters/docker/engine-api.ts');
    const found = await engineDirectories(new EngineApi(), AbortSignal.timeout(ENGINE_TIMEOUT_MS));
    engineDirs = [...found, ...found.slice(0, 1).map((root) => join(root, 'volumes'))];
    askAt = clock.mono() + ASK_ENGINE_MS.known;
  }

  const { checks, onStoreStall } = createDiskChecks({
    dataDir,
    // The last answer stays valid, because an engine on a bad disk may stop answering.
    engineDirs: () => {
      if (runtime('docker') !== undefined && clock.mono() >= askAt) askEngine().catch(() => {});
      return engineDirs;
    },
    storeStall: driver.storeStall,
    statfs,
    isReadOnly,
    storeLog: () => currentStoreLog(dataDir),
    preallocateStoreLog,
    takeReserve: (sizeBytes, signal) => takeReserve(dataDir, sizeBytes, signal),
    releaseReserve: () => releaseReserve(dataDir),
    clock,
    log,
  });
  driver.onStoreStall(onStoreStall);

  const { space } = sources.blobs;
  space.register({
    kinds: ['trash'],
    list: async (signal) => {
      const state = driver.peer.state();
      const isUnused = trashEntries.all(state).size + discardedVolumes.all(state).size === 0;
      return isUnused ? [] : await (await import('./trash-space.ts')).trashItems(ctx, sources, signal);
    },
  });
  /** By directory: nothing could give way there, and it is not tried again before this time. */
  const restUntil = new Map<string, number>();
  async function keepDisksFromFilling(): Promise<void> {
    for (const dir of [dataDir, ...engineDirs]) {
      // An engine's directory may be closed to this user.
      const ledger =
        clock.mono() < (restUntil.get(dir) ?? 0) ? undefined : await space.ledger(dir).catch(() => undefined);
      const need = ledger && { ...needOfDisk(ledger), dir };
      if (need && roomFor(need.use, ledger) < need.bytes && !(await space.makeRoom(need, watch.signal)))
        restUntil.set(dir, clock.mono() + WATCH_MS.inVain);
    }
  }
  const watch = startRounds({ clock, pauseMs: WATCH_MS.usual }, keepDisksFromFilling, (error) =>
    log.debug({ error: String(error) }, 'the space of the disks was not checked'),
  );

  async function ownUsage(): Promise<DiskUsage> {
    report ??= import('./usage.ts').then(({ createUsageReport }) => createUsageReport(ctx, sources));
    return await (await report)();
  }

  async function usageOf(id: NodeId): Promise<MachineUsage> {
    const { peer } = driver;
    const machine = { id, name: nodeName(peer, id) };
    if (id === peer.self) return { ...machine, usage: await ownUsage() };
    if (peer.members().get(id)?.status !== 'alive') return { ...machine, usage: null };
    const usage = await tryAsk<DiskUsage>(transport, id, METHOD_USAGE, checkUsage, { timeoutMs: USAGE_TIMEOUT_MS });
    return { ...machine, usage: usage ?? null };
  }

  return {
    checks,
    stop: watch.stop,
    views: {
      plannedRoom: async (node) => {
        const { usage } = await usageOf(node);
        return usage ? { ...usage, backupRoomBytes: usage.plannedBackupRoomBytes } : undefined;
      },
    },
    onRequest: (method) => (method === METHOD_USAGE ? ownUsage().then(encodeCbor) : undefined),
    routes: (app) => {
      app.get(
        '/disk-usage',
        route('viewer', "What uses each machine's disk, and what is about to be freed", itemsOf(MachineUsage), {
          querystring: fields({ node: Type.Optional(Type.String({ description: 'only this machine' })) }),
        }),
        async ({ query: { node } }) => {
          const ids = node === undefined ? [...driver.peer.state().peers.keys()] : [findNode(driver.peer, node)];
          return { items: (await Promise.all(ids.map(usageOf))).sort((a, b) => a.name.localeCompare(b.name)) };
        },
      );
    },
  };
}
