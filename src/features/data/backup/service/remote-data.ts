import { encode } from '@ipld/dag-cbor';
import { Type } from 'typebox';
import { withStallTimeout } from '#adapters/worker/stall-timeout.ts';
import { missingMs } from '#core/backup/missing-writes.ts';
import { runsOn } from '#core/backup/recovery-estimate.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { hostPathUses } from '#core/state/host-path-data.ts';
import { isHostPathSet } from '#model/host-path-backups.ts';
import type { HostPathBackups } from './host-paths/scheduler.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { isThere } from '#services/api/task-data.ts';
import { prefetchData } from './restore.ts';
import { comparePresent } from './differing-files.ts';
import { freeSpace, measureRestore } from './restore-needs.ts';
import { type IdleSet, idleBackups, idleSets, saveStopped } from './save-stopped.ts';
import { checkLive } from './live-check.ts';
import { overdueByRecords, overdueSets } from './overdue.ts';
import { standbyTimes } from './standby-status.ts';
import { tryRestore } from './trial-restore.ts';
import type { BackupCoverage } from './backup-coverage.ts';
import type { BackupScheduler } from './backup-scheduler.ts';
import { type BackupContext, newestOf } from './context.ts';
import { type DataSetId, type DataSetRecord, type Drill, newestBackup, type VerifiedRestore } from '#model/backups.ts';
import { CheckProgress } from '#model/background-checks.ts';
import { type LiveCheck, LiveCheckSchema } from '#model/backup-checks.ts';
import { decodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type NodeId, type TaskId, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import {
  type Checked,
  ChunkIdSchema,
  checker,
  DataSetIdSchema,
  DrillSchema,
  Null,
  Str,
  VerifiedSchema,
  Whole,
} from '#model/record-schemas.ts';
import {
  Comparison,
  ComparisonQuestion,
  FreeSpace,
  RestoreNeeds,
  RestoreQuestion,
  RoomQuestion,
} from '#model/restore-needs.ts';
import type { Transport } from '#ports/transport.ts';
import type { BackupProgress, TaskBackups } from '#ports/task-backups.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';

// Peer requests for operations that must run on a particular machine: the one that runs the replica, or a holder.

export const METHOD_COMPARE = 'data.compare-live';
const METHOD_STATUSES = 'data.looks';
const METHOD_STANDBYS = 'data.standbys';
const METHOD_CHECKS = 'data.checks';
const STATUS_TIMEOUT_MS = 400;
const SLOW_STATUS_TIMEOUT_MS = 1500;
/** Limit on the data sets in one response, at about 100 bytes each. */
const MAX_STATUSES = 5000;

/** Stopped slots for which one listing asks the holders. Any others count as unconfirmed. */
const MAX_CONFIRMED = 64;

type Status = {
  set: DataSetId;
  agoMs: number | null;
  error: string;
  isFinal?: boolean;
  isOverdue?: boolean;
  progress?: BackupProgress;
};

const SetQuestion = checker(Type.Object({ set: DataSetIdSchema }));
const StandbysAnswer = checker(
  Type.Array(Type.Object({ set: DataSetIdSchema, ms: Null(Whole()) }), { maxItems: MAX_STATUSES }),
);
const StatusAnswer = checker(
  Type.Array(
    Type.Object({
      set: DataSetIdSchema,
      agoMs: Null(Whole()),
      error: Str(1024),
      isFinal: Type.Optional(Type.Boolean()),
      isOverdue: Type.Optional(Type.Boolean()),
      progress: Type.Optional(
        Type.Object({ doneBytes: Whole(), totalBytes: Whole(), isSending: Type.Optional(Type.Boolean()) }),
      ),
    }),
    { maxItems: MAX_STATUSES },
  ),
);
const ChecksAnswer = checker(Type.Array(CheckProgress, { maxItems: MAX_STATUSES }));
const BackedUpAnswer = checker(Type.Object({ root: ChunkIdSchema }));
const DoneAnswer = checker(Type.Object({}));

export interface RemoteData extends Omit<TaskBackups, 'takeInstant'> {
  /** A trial restore of the newest backup, on a machine that holds it. */
  tryRestore(set: DataSetRecord, signal: AbortSignal): Promise<VerifiedRestore>;
  /** Compares the last backup with the live volumes, on the machine that runs the replica. */
  compareLive(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<LiveCheck>;
  drill(set: DataSetId, on: NodeId, signal: AbortSignal): Promise<Drill>;
  /** The background checks of running replicas and their standbys, from the machines that answer in time. */
  checks(): Promise<(CheckProgress & { readonly node: NodeId })[]>;
  onRequest(method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined;
}

export function createRemoteData(deps: {
  readonly ctx: BackupContext;
  readonly dataDir: string;
  readonly scheduler: Pick<
    BackupScheduler,
    'statuses' | 'backUpNow' | 'backUpAhead' | 'keepMemory' | 'lastCapture' | 'rescan' | 'isSaving'
  >;
  readonly hostPaths?: Pick<HostPathBackups, 'statuses' | 'backUpNow'>;
  readonly drills: { run(set: DataSetId): Promise<Drill> };
  readonly coverage: BackupCoverage;
  readonly transport: Transport;
}): RemoteData {
  const { ctx, scheduler, hostPaths, drills, coverage, transport } = deps;
  const { peer, clock } = ctx;
  const isAlive = isThere(peer);
  const begunAt = clock.mono();

  async function isFinal(set: DataSetId, ranLast: NodeId): Promise<boolean> {
    const [backup, owner] = [newestOf(ctx, set), ownerOf(peer.state(), set)];
    if (backup === undefined || owner === undefined) return false;
    const observations = await coverage.collect(set, ranLast, backup.holders);
    return missingMs(backup, owner.slot.generation, observations, clock.mono()) === 0;
  }

  /** Stopped slots that, by the records, may have writes which only their last machine has. */
  function possiblyUnsaved(): IdleSet[] {
    const state = peer.state();
    return idleSets(state).filter(({ set, node }) => {
      const { task, slot } = ownerOf(state, set) ?? {};
      if (task?.desired !== 'stopped' || slot?.saved || !state.peers.has(node)) return false;
      const data = dataLocation(state, task, slot);
      return data.kind === 'backup' && data.places?.ranLast === node;
    });
  }

  /** For slots whose last machine does not answer. Leaves one out if the holders know that everything was backed up. */
  async function unconfirmed(slots: readonly IdleSet[]): Promise<Status[]> {
    const found = slots.map(async ({ set, node }, i) => {
      if (i < MAX_CONFIRMED && (await isFinal(set, node))) return [];
      return {
        set,
        agoMs: null,
        error: `${node} ran it last and does not answer; its last writes may be in no backup`,
      };
    });
    return (await Promise.all(found)).flat();
  }

  async function ownStatuses(): Promise<Status[]> {
    const { saved, unsaved } = await idleBackups(ctx);
    const error = `its last writes are only on ${peer.self}, which keeps trying to back them up`;
    const stopped = [
      ...saved.map((set) => ({ set, agoMs: null, error: '', isFinal: true })),
      ...unsaved.map((set) => ({ set, agoMs: null, error })),
    ];
    const now = clock.wall();
    const statuses = new Map(scheduler.statuses());
    const overdue = overdueSets(ctx, statuses, clock.mono() - begunAt);
    for (const set of overdue) if (!statuses.has(set)) statuses.set(set, { at: null, error: '' });
    const running = [...statuses, ...(hostPaths?.statuses() ?? [])].map(([set, { at, error, isOverdue, isFinal }]) => ({
      set,
      agoMs: at === null ? null : Math.max(0, Math.round(now - at)),
      error: error.slice(0, 1024),
      ...((isOverdue || overdue.has(set)) && { isOverdue: true }),
      ...(isFinal && { isFinal }),
    }));
    return [...running, ...stopped].slice(0, MAX_STATUSES).map((status) => {
      const progress = ctx.progress?.get(status.set);
      return progress === undefined ? status : { ...status, progress };
    });
  }

  const ownStandbys = () => standbyTimes(ctx).slice(0, MAX_STATUSES);

  /** A slow machine gets a second try if the records do not show that its backups are recent and complete. */
  async function statusesOf(node: NodeId): Promise<Status[]> {
    if (node === peer.self) return await ownStatuses();
    const ask = (timeoutMs: number) => tryAsk(transport, node, METHOD_STATUSES, StatusAnswer, { timeoutMs });
    const answer = await ask(STATUS_TIMEOUT_MS);
    if (answer !== undefined) return answer;
    const stopped = possiblyUnsaved().filter((one) => one.node === node);
    if (stopped.length === 0 && overdueByRecords(ctx, node).length === 0) return [];
    const error = `${node} does not answer, and no recent backup is recorded`;
    return (
      (await ask(SLOW_STATUS_TIMEOUT_MS)) ?? [
        ...overdueByRecords(ctx, node).map((set) => ({ set, agoMs: null, error, isOverdue: true })),
        ...(await unconfirmed(stopped)),
      ]
    );
  }

  /** A machine remembers its checks of a task that has left, in case the task returns. */
  function ownChecks(): CheckProgress[] {
    const isCurrent = ({ kind, set }: CheckProgress): boolean => {
      if (kind === 'standby') return ctx.reuse.candidates.has(set);
      return kind === 'copies' ? ctx.volumes?.sizeBytesOf(set) !== undefined : scheduler.lastCapture(set) !== undefined;
    };
    return ctx.budget.progress().filter(isCurrent).slice(0, MAX_STATUSES);
  }

  /** Asks the holders of the running replicas' newest backups. */
  async function standbys(): Promise<Map<DataSetId, Map<NodeId, number | null>>> {
    const holders = new Set<NodeId>();
    const runners = new Map<DataSetId, NodeId | null>();
    for (const set of peer.state().dataSets.values()) {
      const runner = runsOn(peer.state(), set);
      runners.set(set.id, runner);
      if (runner !== null) for (const node of newestBackup(set)?.holders ?? []) if (node !== runner) holders.add(node);
    }
    const found = new Map<DataSetId, Map<NodeId, number | null>>();
    const asked = [...holders].filter(isAlive).map(async (node) => {
      for (const { set, ms } of node === peer.self
        ? ownStandbys()
        : await listOf(node, METHOD_STANDBYS, StandbysAnswer))
        if (runners.get(set) !== node) found.set(set, (found.get(set) ?? new Map()).set(node, ms));
    });
    await Promise.all(asked);
    return found;
  }

  /** Empty if the machine does not answer in time, or does not know the method. */
  async function listOf<T>(
    node: NodeId,
    method: string,
    check: (value: unknown, bytes?: number) => Checked<T[]>,
  ): Promise<T[]> {
    return (await tryAsk(transport, node, method, check, { timeoutMs: STATUS_TIMEOUT_MS })) ?? [];
  }

  function machinesWithBackups(): Set<NodeId> {
    const found = new Set(
      idleSets(peer.state())
        .map(({ node }) => node)
        .filter(isAlive),
    );
    const hasBackup = ({ taskId }: { readonly taskId: TaskId }): boolean =>
      peer.state().tasks.get(taskId)?.spec.backup !== undefined;
    for (const task of peer.state().tasks.values())
      for (const { node } of hostPathUses(peer.state(), task)) if (isAlive(node)) found.add(node);
    for (const [node, slots] of peer.state().assignments)
      if (isAlive(node) && slots.values().some(hasBackup)) found.add(node);
    return found;
  }

  const handlers = new Map<string, (payload: Uint8Array, signal: AbortSignal) => Promise<unknown>>([
    [METHOD_STATUSES, ownStatuses],
    [METHOD_STANDBYS, async () => ownStandbys()],
    [METHOD_CHECKS, async () => ownChecks()],
  ]);

  /** Serves `method` with `work`, and returns the function that runs it on any machine. */
  function remote<Question, T>(
    method: string,
    checkQuestion: (value: unknown) => Checked<Question>,
    check: (value: unknown) => Checked<T>,
    work: (question: NoInfer<Question>, signal: AbortSignal) => Promise<NoInfer<T>>,
  ) {
    const run = (question: Question, signal: AbortSignal): Promise<T> =>
      withStallTimeout(LIMITS.dataStallMs, [signal], (s) => work(question, s));
    handlers.set(method, (payload, signal) =>
      run(readMessage(payload, checkQuestion, 'a request about a data set', LIMITS.rpcFrameBytes), signal),
    );
    return async (question: Question, on: NodeId, signal: AbortSignal): Promise<T> => {
      if (on === peer.self) return await run(question, signal);
      // That machine gives up if the work stalls. A dead one is detected when its connection closes.
      const bytes = await transport.request(on, method, encode(question), { timeoutMs: LIMITS.dataWorkMs, signal });
      const decoded = decodeCbor(bytes, LIMITS.rpcFrameBytes);
      const checked = decoded.ok ? check(decoded.value) : decoded;
      if (!checked.ok)
        throw new TaskOrgError('internal', `another machine's answer is not understood: ${checked.error}`);
      return checked.value;
    };
  }

  /** For work that needs only the data set's name. */
  function operation<T>(
    method: string,
    check: (value: unknown) => Checked<T>,
    work: (set: DataSetId, signal: AbortSignal) => Promise<NoInfer<T>>,
  ) {
    const run = remote(method, SetQuestion, check, ({ set }, signal) => work(set, signal));
    return (set: DataSetId, on: NodeId, signal: AbortSignal): Promise<T> => run({ set }, on, signal);
  }

  /** An operation without a result. */
  function action(method: string, work: (set: DataSetId, signal: AbortSignal) => Promise<void>) {
    const run = operation(method, DoneAnswer, (set, signal) => work(set, signal).then(() => ({})));
    return async (...args: Parameters<typeof run>): Promise<void> => void (await run(...args));
  }

  async function tryHere(id: DataSetId, signal: AbortSignal): Promise<VerifiedRestore> {
    // The requester may know a backup that the local records lack. Without a quorum, the newest one known here is
    // tried.
    const isCurrent = await ctx.catchUp();
    const set = peer.state().dataSets.get(id);
    if (!isCurrent && newestBackup(set) === undefined)
      throw new TaskOrgError('no_quorum', 'the machine that holds the backup does not have its record yet', {
        retryable: true,
      });
    if (set === undefined) throw new TaskOrgError('not_found', `nothing is kept of ${id}`);
    return await tryRestore(ctx, set, 'requested', signal);
  }

  async function saveHere(set: DataSetId, signal: AbortSignal): Promise<void> {
    if (!(await ctx.catchUp())) throw new TaskOrgError('no_quorum', 'no master answers', { retryable: true });
    await saveStopped(ctx, set, signal);
  }

  const backUpHere = async (set: DataSetId, memory: boolean) => ({
    root: (await (hostPaths && isHostPathSet(set) ? hostPaths.backUpNow(set) : scheduler.backUpNow(set, memory))).root,
  });
  const backUp = operation('data.back-up', BackedUpAnswer, (set) => backUpHere(set, false));
  const checkpoint = operation('data.checkpoint', BackedUpAnswer, (set) => backUpHere(set, true));
  const tryOn = operation('data.try-restore', checker(VerifiedSchema), tryHere);

  return {
    looks: async () => {
      const asked = [...machinesWithBackups()].map(statusesOf);
      const away = possiblyUnsaved().filter(({ node }) => !isAlive(node));
      const [ofHolders, ...answers] = await Promise.all([standbys(), unconfirmed(away), ...asked]);
      const now = clock.wall();
      return new Map(
        answers.flat().map(({ set, agoMs, error, isFinal = false, isOverdue = false, progress }) => [
          set,
          {
            at: agoMs === null ? null : wallMs(now - agoMs),
            error,
            isFinal,
            isOverdue,
            progress,
            standbys: ofHolders.get(set) ?? new Map(),
          },
        ]),
      );
    },
    checks: async () => {
      const holders = [...peer.state().dataSets.values()].flatMap((set) => newestBackup(set)?.holders ?? []);
      const asked = [...new Set([...machinesWithBackups(), ...holders.filter(isAlive)])].map(async (node) =>
        (node === peer.self ? ownChecks() : await listOf(node, METHOD_CHECKS, ChecksAnswer)).map((one) => ({
          ...one,
          node,
        })),
      );
      return (await Promise.all(asked)).flat();
    },
    backUpNow: async (set, on, signal, memory = false) => (await (memory ? checkpoint : backUp)(set, on, signal)).root,
    keepMemory: action('data.keep-memory', (set) => scheduler.keepMemory(set)),
    prefetchData: action('data.lay-ahead', (set, signal) => prefetchData(ctx, set, signal, 'soon')),
    tryRestore: (set, signal) => {
      const runner = runsOn(peer.state(), set);
      const holders = newestBackup(set)?.holders.filter(isAlive) ?? [];
      return tryOn(set.id, holders.find((id) => id !== runner) ?? holders[0] ?? peer.self, signal);
    },
    compareLive: operation(METHOD_COMPARE, checker(LiveCheckSchema), (set, signal) =>
      checkLive(ctx, scheduler, set, signal),
    ),
    drill: operation('data.drill', checker(DrillSchema), (set) => drills.run(set)),
    isSaving: operation('data.is-saving', checker(Type.Boolean()), async (set) => scheduler.isSaving(set)),
    saveStopped: action('data.save-stopped', saveHere),
    backUpAhead: action('data.back-up-ahead', (set) => scheduler.backUpAhead(set)),
    measureRestore: remote(
      'data.measure-restore',
      checker(RestoreQuestion),
      checker(RestoreNeeds),
      (question, signal) => measureRestore(ctx, question, signal),
    ),
    comparePresent: remote(
      'data.compare-present',
      checker(ComparisonQuestion),
      checker(Comparison),
      (question, signal) => comparePresent(ctx, question, signal),
    ),
    freeSpace: operation('data.free-space', checker(FreeSpace), (set) => freeSpace(ctx, deps.dataDir, set)),
    makeRoom: remote('data.make-room', checker(RoomQuestion), checker(FreeSpace), ({ set, bytes }, signal) =>
      freeSpace(ctx, deps.dataDir, set, { bytes, signal }),
    ),
    isFinal,
    onRequest: (method, payload, signal) => handlers.get(method)?.(payload, signal).then(encode),
  };
}
