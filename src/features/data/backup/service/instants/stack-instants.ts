import { encode } from '@ipld/dag-cbor';
import {
  commonInstants,
  type InstantMember,
  instantMembers,
  instantSchedule,
  recordInstant,
} from '#core/backup/instants.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { type ChunkId, type DataSetId, newestBackup } from '#model/backups.ts';
import { readMessage } from '#model/cbor.ts';
import { type NodeId, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { Checked } from '#model/record-schemas.ts';
import { isActive } from '#model/records.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { TakenInstant } from '#ports/task-backups.ts';
import type { Transport } from '#ports/transport.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { saveLastWrites } from '#services/api/last-writes.ts';
import { isThere } from '#services/api/task-data.ts';
import { commit } from '#services/commit.ts';
import type { BackupScheduler } from '../backup-scheduler.ts';
import { InstantCoordinator } from './coordinator.ts';
import { createInstantMember } from './member.ts';
import { areSameMembers, isSameState, memberStates, type RestingState, restingState } from './member-states.ts';
import { checkAnswer, checkJoin, checkJoined, checkReach, type Join, METHOD_JOIN, METHOD_REACH } from './messages.ts';

// Takes and records the common instants of stacks, routinely and on request.

/** A failed attempt has still read the changes, so the next is likely to succeed. */
const REQUESTED_ATTEMPTS = 3;
/** From the third failure in a row on, the interval doubles with each, up to this many times. */
const MAX_DOUBLINGS = 3;
const CONFIRM_TIMEOUT_MS = 5_000;

export interface StackInstants {
  take(stack: string, isManual: boolean): Promise<TakenInstant>;
  /** Undefined unless this data set's routine backup is to be an instant of its stack now. The promise never rejects. */
  lead(set: DataSetId): Promise<void> | undefined;
  onRequest(method: string, payload: Uint8Array, from: NodeId): Promise<Uint8Array> | undefined;
}

interface Schedule {
  readonly dueAt: number;
  readonly failures: number;
}

export function createStackInstants(
  api: ApiContext,
  transport: Pick<Transport, 'request'>,
  scheduler: Pick<BackupScheduler, 'backUpTogether'>,
): StackInstants {
  const { peer } = api.driver;
  const { clock, log } = api;
  const takePart = createInstantMember(scheduler);
  const schedules = new Map<string, Schedule>();
  /** The stacks whose routine instant is under way. */
  const leading = new Set<string>();
  /** By data set that does not run: its state when its newest backup was known to have all of its writes. */
  const confirmed = new Map<DataSetId, RestingState>();
  const newestOf = (set: DataSetId): ChunkId | undefined => newestBackup(peer.state().dataSets.get(set))?.root;

  const read = <T>(bytes: Uint8Array, check: (value: unknown) => Checked<T>): T =>
    readMessage(bytes, check, 'a message about a common instant', LIMITS.rpcFrameBytes);
  // A dead machine is detected when its connection closes.
  const request = (on: NodeId, method: string, body: unknown, signal?: AbortSignal): Promise<Uint8Array> =>
    transport.request(on, method, encode(body), { timeoutMs: LIMITS.dataWorkMs, ...(signal && { signal }) });
  const joinHere = (join: Join, from: NodeId) =>
    takePart(join, async (reach, signal) =>
      from === peer.self
        ? await coordinator.onReach(reach)
        : read(await request(from, METHOD_REACH, reach, signal), checkAnswer),
    );
  const coordinator: InstantCoordinator = new InstantCoordinator({
    clock,
    newId: () => Buffer.from(api.random.bytes(16)).toString('hex'),
    join: async (join, on) =>
      on === peer.self ? await joinHere(join, on) : read(await request(on, METHOD_JOIN, join), checkJoined),
  });

  /** Whether the newest backup of a member that does not run has all of its writes. */
  async function isSaved(member: InstantMember): Promise<boolean> {
    const { set, task, slot } = member;
    if (hasUnsavedWrites(peer.state(), set)) return false;
    // A run counts as finished only once it is backed up.
    if (slot.state.kind === 'finished' || isSameState(confirmed.get(set), restingState(peer.state(), member)))
      return true;
    if (isActive(task)) return false;
    const saving = unlessAborted(saveLastWrites(api, set), AbortSignal.timeout(CONFIRM_TIMEOUT_MS));
    if ((await saving.catch(() => undefined))?.length !== 0) return false;
    await api.driver.readCurrent();
    for (const known of confirmed.keys()) if (!peer.state().dataSets.has(known)) confirmed.delete(known);
    confirmed.set(set, restingState(peer.state(), member));
    return true;
  }

  async function attempt(stack: string, everyMs: number | null, isManual: boolean): Promise<TakenInstant> {
    const members = instantMembers(peer.state(), stack);
    const resting = members.filter(({ node }) => node === undefined);
    const areSaved = (await Promise.all(resting.map(isSaved))).every(Boolean);
    if (members.length === 0 || !areSaved) return { roots: new Map() };
    const running = members.flatMap(({ set, node }) => (node === undefined ? [] : { set, node }));
    const before = memberStates(peer.state(), stack);
    const { joined, at } = await coordinator.attempt(running, everyMs);
    const roots = new Map([...joined].flatMap(([set, { root }]) => (root === null ? [] : [[set, root] as const])));
    // A member that has started meanwhile may have written before the pause.
    if (at === undefined || !areSameMembers(before, memberStates(peer.state(), stack))) return { roots };
    for (const { set } of resting) roots.set(set, newestOf(set) as ChunkId);
    const backups = [...roots].map(([set, root]) => ({ set, root }));
    const last = commonInstants(backups.map(({ set }) => peer.state().dataSets.get(set))).at(-1);
    const isKnown = backups.every(({ root }, i) => last?.roots[i] === root) && (last?.isManual || !isManual);
    const body = { at: wallMs(at), backups, ...(isManual && { isManual: true as const }) };
    if (!isKnown) await commit(api.driver, `the instant of stack ${stack}`, recordInstant.create(metaOf(api), body));
    return { roots, at };
  }

  async function take(stack: string, isManual: boolean): Promise<TakenInstant> {
    const hasHooks = (set: DataSetId): boolean => {
      const { before = [], after = [] } = ownerOf(peer.state(), set)?.task.spec.backup ?? {};
      return before.length + after.length > 0;
    };
    const roots = new Map<DataSetId, ChunkId>();
    for (let left = REQUESTED_ATTEMPTS; left > 0; left--) {
      const taken = await attempt(stack, null, isManual);
      if (taken.at !== undefined) return taken;
      for (const [set, root] of taken.roots) roots.set(set, root);
      if (!isManual && roots.keys().some(hasHooks)) break;
    }
    return { roots };
  }

  /** The first backup of a member may take hours, and one that does not run yet would fail. */
  function canJoin({ set, task, slot, node }: InstantMember): boolean {
    if (node === undefined) return true;
    const replicas = node === peer.self ? peer.replicas() : (peer.facts().get(node)?.copies ?? []);
    const runs = replicas.some((one) => one.taskId === task.id && one.slot === slot.slot && one.state === 'running');
    return runs && isThere(peer)(node) && newestOf(set) !== undefined;
  }

  function lead(set: DataSetId): Promise<void> | undefined {
    const stack = ownerOf(peer.state(), set)?.task.spec.stack;
    const { dueAt = 0, failures = 0 } = (stack !== undefined && schedules.get(stack)) || {};
    const now = clock.mono();
    if (stack === undefined || now < dueAt || leading.has(stack)) return undefined;
    const members = instantMembers(peer.state(), stack);
    const { leader, everyMs = 0 } = instantSchedule(members) ?? {};
    if (leader !== set || !members.every(canJoin)) return undefined;
    const plan = (count: number): void => {
      const doublings = Math.min(MAX_DOUBLINGS, Math.max(0, count - 2));
      schedules.set(stack, { dueAt: now + everyMs * 2 ** doublings, failures: count });
    };
    for (const [name, old] of schedules) if (now - old.dueAt > LIMITS.dataStallMs) schedules.delete(name);
    plan(failures + 1);
    leading.add(stack);
    const attempted = attempt(stack, everyMs, false).finally(() => leading.delete(stack));
    return attempted.then(
      ({ at }) => {
        if (at !== undefined) plan(0);
        else log[failures === 0 ? 'info' : 'debug']({ stack }, 'no common instant; the data is backed up separately');
      },
      (error: unknown) => log.warn({ stack, error: String(error) }, 'a common instant was not recorded'),
    );
  }

  return {
    take,
    lead,
    onRequest: (method, payload, from) => {
      if (method !== METHOD_JOIN && method !== METHOD_REACH) return undefined;
      const answer = async () =>
        method === METHOD_JOIN
          ? await joinHere(read(payload, checkJoin), from)
          : await coordinator.onReach(read(payload, checkReach));
      return answer().then(encode);
    },
  };
}
