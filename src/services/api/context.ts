import type { Waiting } from '#core/master/types.ts';
import type { ClientResult, PeerNotice } from '#core/peer/types.ts';
import type { CommandDescriptor } from '#core/state/types.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { pollUntil, retry } from '#driver/retry.ts';
import { clusterSupports, type NewVersion } from '#model/cluster-version.ts';
import type { Command, CommandMeta } from '#model/commands.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ClusterId, NodeId, TaskId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Clock, RandomSource } from '#ports/clock.ts';
import type { KeptLogs } from '#ports/kept-logs.ts';
import type { Log } from '#ports/log.ts';
import type { TaskBackups } from '#ports/task-backups.ts';
import type { Misconduct, RejectedPeer, Transport } from '#ports/transport.ts';
import type { FeatureViews } from './feature-views.ts';
import type { RemoteReplicas } from '../remote/remote-replicas.ts';
import type { ChangeView } from './schemas.ts';

/** Throws forbidden unless the caller may store these specs with their secrets and configs, and move the data of the tasks `dataFrom` to them. */
export type Permit = (
  specs: readonly TaskSpec[],
  dataFrom?: readonly string[],
  values?: readonly { readonly kind: string; readonly name: string }[],
) => void;

/** What the routes need of the agent. */
export interface ApiContext {
  readonly version: string;
  /** The id of the release, or the version of a program that is no release. */
  readonly release: string;
  readonly clusterId: ClusterId;
  readonly self: NodeId;
  readonly driver: PeerDriver;
  readonly remote: RemoteReplicas;
  readonly logs: KeptLogs;
  readonly data: TaskBackups;
  readonly views: FeatureViews;
  /** The target to record for the move of a slot that can only start on `inSync`. Null: the master chooses among those. */
  readonly inSyncTarget: (
    task: TaskRecord,
    slot: SlotRecord,
    inSync: readonly NodeId[],
    to: NodeId | null,
  ) => Promise<NodeId | null>;
  /** Pins the image that a spec's tag names now, or this machine's image `id`. `before`: the spec that it replaces. */
  readonly images: { resolve(spec: TaskSpec, before?: TaskSpec, id?: string): Promise<TaskSpec> };
  /** Checks a submitted spec against allow-lists and secrets, and encrypts a stack's env. A template's tasks get other names. */
  readonly admit: (spec: TaskSpec, options?: { readonly isTemplate: boolean }) => TaskSpec;
  /** Where this machine's engine publishes a port that names no address, if its settings say. */
  readonly enginePortAddress?: (network: 'default' | 'created') => string | undefined;
  /** That of the request, in routes that store specs. */
  readonly permit?: Permit | undefined;
  /** Throws if a feature finds that a submitted spec cannot work. It may take a while. */
  readonly verify: (spec: TaskSpec) => Promise<void>;
  /** See `FeatureService.beforeCommand`. */
  readonly beforeCommand: (tasks: readonly TaskRecord[], signal?: AbortSignal) => Promise<string[]>;
  /** Newest first. */
  readonly dataKeys: readonly Uint8Array[];
  /** As the transport's, also to this peer itself. */
  readonly openStream: Transport['openStream'];
  readonly clock: Clock;
  readonly random: RandomSource;
  readonly log: Log;
  /** A join token for a fresh invitation. */
  readonly makeToken: (options: { readonly expiresMs: number; readonly uses: number }) => Promise<string>;
  /** After a peer was removed: a new cluster secret for the rest. */
  readonly rotateSecret: () => Promise<void>;
  /** Begins a new epoch from this peer's records; the agent starts again. */
  readonly recover: (dead: readonly NodeId[]) => Promise<{ readonly epoch: number }>;
  /** Leaves this peer's epoch for another one; the agent starts again. */
  readonly rejoin: (epochId: string) => Promise<void>;
  /** Each setting with its value and where it came from. */
  readonly configShown: () => readonly { readonly key: string; readonly value: string; readonly origin: string }[];
  readonly notices: NoticeBus;
  /** Members that send more than they may, as the transport has it. */
  readonly misconduct: () => readonly Misconduct[];
  readonly rejectedPeers: () => readonly RejectedPeer[];
  readonly metrics: () => Promise<string>;
  /** Why tasks (one, or all for null) wait for a machine, as the master knows it. */
  readonly waiting: (task: TaskId | null) => Promise<ReadonlyMap<TaskId, Waiting>>;
  /** Asks every connected peer how it sees the others; answers that do not come in time are left out. */
  readonly viewsOfPeers: () => Promise<ReadonlyMap<NodeId, Readonly<Record<string, string>>>>;
}

/** Notices of this peer for those who watch; slow watchers are dropped, never waited for. */
export interface NoticeBus {
  post(notice: PeerNotice): void;
  subscribe(listener: (notice: PeerNotice) => void): () => void;
}

export function createNoticeBus(): NoticeBus {
  const listeners = new Set<(notice: PeerNotice) => void>();
  return {
    post: (notice) => {
      for (const listener of listeners) listener(notice);
    },
    subscribe: (listener) => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
  };
}

const NAME_HINT = 'choose another name, change the one that is there (task-org apply), or remove it first';

/** Turns a client result into its index, or throws the error a person should see. */
export function expectOk(result: ClientResult, what: string): { index: number; copies: number } {
  if (!result.ok) {
    const code = result.reason === 'timeout' ? 'timeout' : result.reason === 'busy' ? 'busy' : 'no_master';
    throw new TaskOrgError(code, `${what}: ${result.message}`, {
      retryable: true,
      hint: 'task-org cluster status shows the master and the quorum',
    });
  }
  if (!result.result.ok) {
    const code = result.result.code === 'stale' || result.result.code === 'limit' ? 'refused' : result.result.code;
    throw new TaskOrgError(code, `${what}: ${result.result.reason}`, code === 'name_in_use' ? { hint: NAME_HINT } : {});
  }
  return { index: result.index, copies: result.copies };
}

/** Who gives a command, and when. */
export const metaOf = ({ self, clock }: ApiContext): CommandMeta => ({ by: self, at: clock.wall() });

export async function proposeOrThrow(
  ctx: ApiContext,
  what: string,
  command: Record<string, unknown> & { type: Command['type'] },
): Promise<ChangeView> {
  const full = { ...metaOf(ctx), ...command } as unknown as Command;
  return { ...expectOk(await ctx.driver.propose(full), what), changed: true };
}

/** `proposeOrThrow` for the command of a feature. */
export const proposeCommand = <T>(ctx: ApiContext, what: string, command: CommandDescriptor<T>, body: T) =>
  proposeOrThrow(ctx, what, { ...command.create(metaOf(ctx), body) });

const APPLY_WAIT_MS = 5000;

export const untilApplied = ({ driver, clock }: ApiContext, index: number): Promise<unknown> =>
  pollUntil(() => driver.peer.state().applied >= index, { everyMs: 5, timeoutMs: APPLY_WAIT_MS, clock });

/** Throws unless the command is committed. Also waits until this peer has applied it, so that the next read sees the change. */
export async function commitAndApply(ctx: ApiContext, what: string, command: Command): Promise<void> {
  await untilApplied(ctx, expectOk(await ctx.driver.propose(command), what).index);
}

/** How long a step is repeated after errors that may pass, such as an election. */
const RETRY = { forMs: 30_000, pauseMs: 250 };

export async function retrying<T>({ clock }: ApiContext, work: () => Promise<T>): Promise<T> {
  const until = clock.mono() + RETRY.forMs;
  const retryIf = (error: unknown): boolean => {
    const { retryable, code } = toTaskOrgError(error);
    return retryable && code !== 'disk_full' && clock.mono() <= until;
  };
  return await retry(work, { pauseMs: RETRY.pauseMs, retryIf });
}

/** Waits for all, so that nothing is still under way when the first failure is thrown. */
export async function settleAll<T>(work: readonly Promise<T>[]): Promise<T[]> {
  await Promise.allSettled(work);
  return await Promise.all(work);
}

/** Resolves once `holds`, or when `signal` aborts or the time is up. */
export async function untilRecords(
  { notices }: ApiContext,
  holds: () => boolean,
  signal: AbortSignal,
  timeoutMs: number,
): Promise<void> {
  if (holds() || signal.aborted) return;
  const { promise, resolve } = Promise.withResolvers<unknown>();
  const unsubscribe = notices.subscribe(({ type }) => type === 'records-changed' && holds() && resolve(undefined));
  const timer = setTimeout(resolve, timeoutMs);
  signal.addEventListener('abort', resolve);
  await promise;
  signal.removeEventListener('abort', resolve);
  clearTimeout(timer);
  unsubscribe();
}

/** Throws refused unless the cluster is at records version `since`. */
export function expectVersion(
  { driver }: ApiContext,
  since: NewVersion,
  what: string,
  hint = 'task-org node ls shows their versions',
): void {
  if (!clusterSupports(driver.peer.state(), since))
    throw new TaskOrgError('refused', `${what} needs this release on every machine`, { hint });
}
