import { coalesce } from '#driver/coalesce.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { MonoMs } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import type { KeptContainer } from '#ports/container-layers.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { BlobService, BlobUser } from '#storage/blobs/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { localReporter, METHOD_AT_RISK, riskViews } from './at-risk.ts';
import { type FilesContext, METHOD_SAVE, SaveRequest } from './context.ts';
import { containerFiles, filesFor } from './core.ts';
import { giveUp, leftContainers, mayBeAskedFor } from './left-containers.ts';
import { FileReceiver } from './receiver.ts';
import { FileSaver } from './saver.ts';

const AGAIN_MS = 1_000;
const MAX_REQUEST_BYTES = 1024;
const checkRequest = checker(SaveRequest);

export interface ContainerFilesService extends FeatureService {
  /** Saves a moving replica's files after its stop, before its slot is released. */
  withSaving(hooks: DataHooks): DataHooks;
  /** Saves the files of any stopped container of this machine for a slot. */
  readonly save: FileSaver['save'];
}

export function createContainerFilesService(feature: FeatureContext, blobs: BlobService): ContainerFilesService {
  const closing = new AbortController();
  const ctx: FilesContext = {
    ...feature,
    blobs,
    layers: () => feature.runtime('docker')?.layers,
    closing: closing.signal,
  };
  const saver = new FileSaver(ctx);
  const receiver = new FileReceiver(ctx);
  const report = localReporter(ctx);
  blobs.register(blobUser(ctx, saver));

  /** Resolves with whether anything is left to do. */
  async function tidy(): Promise<boolean> {
    const isSettled = await receiver.settle();
    const isDue = (one: KeptContainer): boolean => !saver.isSaving(one.id) && !mayBeAskedFor(ctx, one);
    const due = leftContainers(ctx).filter(isDue);
    // Older records may lack the delivery of a container's files.
    if (due.length > 0 && (await ctx.driver.readCurrent()).ok) for (const one of due) await giveUp(ctx, one);
    return !isSettled || leftContainers(ctx).length > 0;
  }
  let cancelTimer: (() => void) | undefined;
  const tidySoon = coalesce(async () => {
    const isUnfinished = await tidy().catch((error: unknown) => {
      ctx.log.debug({ error: String(error) }, 'container files were not settled; retrying');
      return true;
    });
    cancelTimer?.();
    if (isUnfinished && !closing.signal.aborted)
      cancelTimer = ctx.clock.at((ctx.clock.mono() + AGAIN_MS) as MonoMs, () => void tidySoon());
  });

  return {
    views: riskViews(ctx, report),
    save: (source) => saver.save(source),
    withSaving: (hooks) => ({
      ...hooks,
      afterStop: async (replicaId, inOrder) => {
        await saver.afterStop(replicaId);
        await hooks.afterStop(replicaId, inOrder);
      },
    }),
    preStart: async (replica, start) => {
      if (replica.spec.runtime !== 'docker') return replica;
      saver.forget(dataSetOf(replica.spec.name, replica.slot));
      // The new container would take over their outdated files.
      for (const one of leftContainers(ctx))
        if (one.replica.taskId === replica.taskId && one.replica.slot === replica.slot) await giveUp(ctx, one);
      await receiver.prepare(replica, start);
      return replica;
    },
    onReplicaEvent: ({ type }) => {
      if (type === 'started' || type === 'stopped' || type === 'listing') void tidySoon();
    },
    onRequest: (method, payload) => {
      if (method === METHOD_AT_RISK) return report(payload.length > 0).then(encodeCbor);
      if (method !== METHOD_SAVE) return undefined;
      return saver.answer(readMessage(payload, checkRequest, method, MAX_REQUEST_BYTES)).then(encodeCbor);
    },
    start: () => {
      feature.notices.subscribe(({ type }) => void (type === 'records-changed' && tidySoon()));
      void tidySoon();
    },
    stop: () => {
      closing.abort();
      cancelTimer?.();
    },
  };
}

function blobUser({ driver: { peer } }: FilesContext, saver: FileSaver): BlobUser {
  const snapshots = () =>
    [...containerFiles.all(peer.state()).keys()].flatMap(
      (set) => filesFor(peer.state(), set as DataSetId)?.snapshot ?? [],
    );
  return {
    inUse: () => containerFiles.all(peer.state()).size > 0,
    isWriting: () => saver.isSaving(),
    snapshots: async () => {
      const roots = snapshots().flatMap(({ root, holders }) => (holders.includes(peer.self) ? root : []));
      return { roots, storedHere: new Set(roots) };
    },
    holdersOf: (root) => snapshots().find((one) => one.root === root)?.holders ?? [],
  };
}
