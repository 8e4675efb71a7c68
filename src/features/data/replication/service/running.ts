import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { VolumeStatus } from '#model/volume-status.ts';
import { routeFor } from '#services/fast/hand-over.ts';
import { startRounds } from '#services/rounds.ts';
import type { BackupService } from '#features/data/backup/service.ts';
import type { FeatureContext } from '#features/context.ts';
import { changeMembers } from '../core/commands.ts';
import { dataRootOf } from '../server/control.ts';
import { AtRest } from './at-rest.ts';
import { compareCopies } from './comparisons.ts';
import type { ReplicationContext } from './context.ts';
import { createIdleCopyCheck } from './idle-copies.ts';
import { LastStates } from './last-states.ts';
import { Leftovers } from './leftovers.ts';
import { MountReconciler } from './mount-reconciler.ts';
import { Mounter } from './mounter.ts';
import { prefetchCopiesOf } from './prefetch-copies.ts';
import { answer, ask } from './remote.ts';
import { allocatedBytes, giveUpCopy } from './room.ts';
import type { ServerLink } from './server-link.ts';
import { prepareVolume, type Start } from './start.ts';

// The part of the service that is loaded once a machine has to do with a replicated volume.

const RECONCILE_MS = 1000;
/** Changes within this time are handled together. */
const DEBOUNCE_MS = 5;
const ROUND_MS = 10_000;

export function startReplication(deps: FeatureContext, link: ServerLink, backup: BackupService) {
  const { driver, clock, fast, log } = deps;
  const closing = new AbortController();
  const mounter = new Mounter(deps, link);
  const ctx: ReplicationContext = {
    ...deps,
    link,
    mounter,
    lastStates: new LastStates({ ...deps, link, mounter, closing: closing.signal }),
    data: backup.volumeData,
    withYieldingLock: backup.withYieldingLock,
    budget: backup.budget,
    space: backup.space,
    starting: new Set(),
    readers: new Set(),
    declined: new Set(),
    prepared: new Map(),
    closing: closing.signal,
  };
  const atRest = new AtRest(ctx);
  const reconciler = new MountReconciler(ctx, atRest);
  const leftovers = new Leftovers(ctx);
  const checkIdleCopies = createIdleCopyCheck(ctx);
  /** The records that a restarted agent finds on its disk may be older than its mounts. */
  let records: 'stale' | 'reading' | 'current' = 'stale';
  let timer: { readonly at: number; readonly handle: NodeJS.Timeout } | undefined;

  function reconcileIn(ms: number): void {
    const at = clock.mono() + ms;
    if (closing.signal.aborted || at >= (timer?.at ?? Number.POSITIVE_INFINITY)) return;
    clearTimeout(timer?.handle);
    timer = { at, handle: setTimeout(reconcile, ms).unref() };
  }

  function reconcile(): void {
    timer = undefined;
    if (records === 'current') reconciler.run();
    else if (records === 'stale') {
      records = 'reading';
      void driver.readCurrent().then(({ ok }) => {
        records = ok ? 'current' : 'stale';
        if (ok) link.agentIsReady();
        reconcileIn(ok ? 0 : 100);
      });
    }
    if (link.mounts.length > 0) reconcileIn(RECONCILE_MS);
  }

  const proposing = new Set<DataSetId>();
  link.handlers = {
    onChange: () => reconcileIn(DEBOUNCE_MS),
    explain: (status) => reconciler.restarts.explain(status),
    propose: async ({ set, id, proposal }) => {
      if (proposing.has(set)) return;
      proposing.add(set);
      const body = { set, id, ...proposal, inSync: [...proposal.inSync] };
      await driver.propose(changeMembers.create({ by: driver.peer.self, at: clock.wall() }, body));
      proposing.delete(set);
    },
    offer: async ({ node, ...grant }) => {
      const sizeBytes = await allocatedBytes(deps.dataDir, grant.id);
      const offer = await ask(ctx, node, 'volumes.offer', { ...grant, sizeBytes });
      const connection = (await fast.connect(node)) ?? (await fast.openStream(node));
      return { key: offer.key, route: await routeFor(connection, link.take) };
    },
  };
  const unsubscribe = deps.notices.subscribe((notice) => {
    const { type } = notice;
    if (notice.type === 'member' && notice.change.to === 'dead') prefetchCopiesOf(ctx, notice.change.id);
    if (type === 'records-changed' || type === 'replicas-changed' || type === 'member') reconcileIn(DEBOUNCE_MS);
  });
  const rounds = startRounds(
    { clock, pauseMs: ROUND_MS },
    async () => {
      if (records === 'current') atRest.takeUpUnfinished();
      await leftovers.run();
      if (records === 'current') await checkIdleCopies();
    },
    (error) => log.warn({ error: String(error) }, 'cleanup of replicated volumes failed; retrying later'),
  );
  const comparisons = startRounds(
    { clock, pauseMs: ROUND_MS },
    () => compareCopies(ctx),
    () => {},
  );
  reconcileIn(0);

  return {
    /** False if the replica's data is left to the backup service. */
    beforeStart: async (start: Start): Promise<boolean> => {
      const set = dataSetOf(start.replica.spec.name, start.replica.slot);
      return await backup.withLock(set, start.signal, async (signal) => {
        ctx.starting.add(set);
        atRest.reclaim(set);
        try {
          return await prepareVolume(ctx, { ...start, signal });
        } finally {
          ctx.starting.delete(set);
          reconcileIn(DEBOUNCE_MS);
        }
      });
    },
    beforeKill: async (replicaId: ReplicaId): Promise<void> => {
      const replica = parseReplicaId(replicaId);
      const task = replica && driver.peer.state().tasks.get(replica.taskId);
      if (replica && task) await ctx.lastStates.save(dataSetOf(task.spec.name, replica.slot));
    },
    atRest,
    giveUpCopy: giveUpCopy.bind(null, ctx),
    keepMounted: (set: DataSetId, signal: AbortSignal): string => {
      const { phase, mountId } = ctx.mounter.mountOf(set) ?? {};
      if (phase !== 'mounted' || mountId !== activeVolume(driver.peer.state(), set)?.mountId)
        throw new TaskOrgError('busy', `the volume of ${set} is not mounted`, { hint: 'try again once its task runs' });
      const reader = { set };
      if (!signal.aborted) ctx.readers.add(reader);
      signal.addEventListener('abort', () => ctx.readers.delete(reader));
      return dataRootOf(deps.dataDir, set);
    },
    isRecovering: (set: DataSetId): boolean => ctx.mounter.recoveries.of(set) !== undefined,
    answer: answer.bind(null, ctx),
    ask: <Name extends Parameters<typeof ask>[2]>(
      node: NodeId,
      name: Name,
      question: Parameters<typeof ask<Name>>[3],
    ) => ask(ctx, node, name, question),
    statusesOn: async (nodes: readonly NodeId[]): Promise<Map<string, VolumeStatus>> => {
      const answers = await Promise.all(
        nodes.map(async (node) => {
          const statuses = await ask(ctx, node, 'volumes.status', {}).catch(() => []);
          return statuses.filter(({ set }) => ctx.mounter.recordOf(set as DataSetId)?.primary === node);
        }),
      );
      return new Map(answers.flat().map((status) => [status.set, status]));
    },
    problems: (): string[] => [...leftovers.problems.values()].slice(0, 3),
    stop: async (): Promise<void> => {
      closing.abort();
      unsubscribe();
      clearTimeout(timer?.handle);
      if (driver.peer.state().peers.get(driver.peer.self)?.maintenance === 'shutdown') await reconciler.closeUnused();
      link.close();
      await Promise.all([rounds.stop(), comparisons.stop()]);
    },
  };
}

export type RunningReplication = ReturnType<typeof startReplication>;
