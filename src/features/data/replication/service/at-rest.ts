import { setTimeout as delay } from 'node:timers/promises';
import { ownerOf } from '#core/state/apply-data.ts';
import { activeVolume, choiceOf, replicatedVolumes, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import { hasUnsavedEdits, restingMember } from '#core/state/resting-volumes.ts';
import { type DataSetId, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isActive } from '#model/records.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { beginEdits, isLeftTo, markSavedAtRest, restingVolume, whyNoEdits } from '../core/at-rest.ts';
import { activateVolume, assignedTo, deactivateVolume } from '../core/commands.ts';
import { dataRootOf, type MountView } from '../server/control.ts';
import type { ReplicationContext } from './context.ts';
import { EditPermit } from './edit-permit.ts';

// Gives live folders a volume whose task does not run. ../README.md has the safety argument.

/** A mount outlasts its last use by this time, because commands come in series. */
const LINGER_MS = 15_000;
/** A task that should run gets this long to start by itself, which a mount at rest would only delay. */
const START_MS = 3000;
/** An edit waits this long for an operation that relies on the newest backup. */
const EDIT_WAIT_MS = 30_000;
const POLL_MS = 50;
const SAVE_RETRY_MS = 10_000;
/** A volume that was left unsaved is mounted for its backup at most this often. */
const TAKE_UP_MS = 600_000;

export interface RestingVolume {
  /** The volume's data directory. */
  readonly root: string;
  /** The mount is gone or needed for something else. */
  hasEnded(): boolean;
  /** Must resolve before each change, and again before the change is acknowledged. */
  allowChange(): Promise<void>;
}

/** What this agent does with one volume. */
interface Session {
  readonly permit: EditPermit;
  /** The mount that the users have. Undefined once it is needed for something else. */
  lent: { readonly mountId: string } | undefined;
  users: number;
  usedAt: number;
  stack: string | undefined;
  mounting: Promise<void> | undefined;
  /** Backups that somebody waits for. Edits wait for them. */
  requestedSaves: number;
  isSaving: boolean;
  saveAfter: number;
}

const busy = (set: DataSetId): TaskOrgError =>
  new TaskOrgError('busy', `${partsOfDataSet(set).taskName} is starting, stopping or moving`, { retryable: true });

export class AtRest {
  readonly #ctx: ReplicationContext;
  readonly #sessions = new Map<DataSetId, Session>();
  /** By data set: the last time that it was mounted without a user, and the machines that lacked their copy then. */
  readonly #takenUp = new Map<DataSetId, { readonly at: number; readonly returned: string }>();

  constructor(ctx: ReplicationContext) {
    this.#ctx = ctx;
  }

  /** Mounts the volume if need be, and keeps it until `signal` aborts. Throws busy while a replica needs it. */
  async open(set: DataSetId, stack: string | undefined, signal: AbortSignal): Promise<RestingVolume> {
    const { clock, dataDir } = this.#ctx;
    const session = this.#sessionOf(set);
    if (this.#usableMount(set) === undefined) await unlessAborted(this.#mount(set, session), signal);
    const { mountId } = this.#usableMount(set) ?? {};
    signal.throwIfAborted();
    if (mountId === undefined || this.#sessions.get(set) !== session) throw busy(set);
    const lent = session.lent?.mountId === mountId ? session.lent : { mountId };
    session.lent = lent;
    session.stack = stack;
    session.users++;
    signal.addEventListener('abort', () => {
      session.users--;
      session.usedAt = clock.mono();
    });
    const hasEnded = (): boolean =>
      signal.aborted || session.lent !== lent || this.#usableMount(set)?.mountId !== mountId;
    return { root: dataRootOf(dataDir, set), hasEnded, allowChange: () => this.#allowChange(set, session, hasEnded) };
  }

  /** Takes the volume from its users, because a replica is about to start. */
  reclaim(set: DataSetId): void {
    const session = this.#sessions.get(set);
    if (session === undefined) return;
    session.lent = undefined;
    session.permit.recall();
  }

  /** Resolves once the newest backup has all edits so far. The machine that took them may be lost. */
  async save(set: DataSetId, signal: AbortSignal): Promise<void> {
    const session = this.#sessionOf(set);
    session.requestedSaves++;
    try {
      while (session.permit.isInUse || session.isSaving) {
        session.permit.recall();
        await delay(POLL_MS, undefined, { signal });
      }
      if (!hasUnsavedEdits(this.#ctx.driver.peer.state(), set)) return;
      if (!this.#needsBackup(set)) throw new TaskOrgError('refused', `${set} is backed up only once its task runs`);
      if (this.#usableMount(set) === undefined) await unlessAborted(this.#mount(set, session), signal);
      await this.#backUp(set, session, signal);
    } finally {
      session.requestedSaves--;
    }
  }

  /** The next step for a mount of a term at rest, if one is due: it is backed up, and unmounted once nobody uses it. */
  nextStep(mount: MountView): Promise<unknown> | undefined {
    const { clock, link, closing, driver } = this.#ctx;
    const { set, mountId, status } = mount;
    const session = this.#sessionOf(set);
    const isUsable = this.#usableMount(set) !== undefined;
    if (!isUsable) this.reclaim(set);
    if (whyNoEdits(driver.peer.state(), set, session.stack) !== undefined) session.permit.recall();
    if (session.permit.isInUse || session.isSaving || session.requestedSaves > 0 || session.mounting) return undefined;
    // Not awaited, so that the reconciler can resume the mount meanwhile.
    if (isUsable && this.#needsBackup(set) && clock.mono() >= session.saveAfter) {
      this.#backUp(set, session, closing).catch((error: unknown) =>
        this.#ctx.log.info({ set, error: String(error) }, 'the backup of edits through a live folder is postponed'),
      );
      return undefined;
    }
    if (status.copies.some(({ state }) => state === 'resyncing')) session.usedAt = clock.mono();
    if (isUsable && (session.users > 0 || clock.mono() - session.usedAt < LINGER_MS)) return undefined;
    this.reclaim(set);
    this.#sessions.delete(set);
    return link.call('close', { mountId, force: status.stalledMs > 0 });
  }

  /** Mounts the volumes that a term at rest has left unsaved, or without a copy whose machine is back. `nextStep` does the rest. */
  takeUpUnfinished(): void {
    const { driver, mounter, clock, log } = this.#ctx;
    const { isAlive, state } = driver.clusterView();
    for (const set of this.#takenUp.keys()) if (!mounter.recordOf(set)?.atRest) this.#takenUp.delete(set);
    for (const [set, { users, mounting, requestedSaves }] of this.#sessions)
      if (users + requestedSaves === 0 && !mounting && mounter.mountOf(set) === undefined) this.#sessions.delete(set);
    for (const [key, volume] of replicatedVolumes.all(state)) {
      const set = key as DataSetId;
      if (volume.atRest === undefined || mounter.mountOf(set) !== undefined) continue;
      const last = this.#takenUp.get(set);
      const returned = volume.inSync.length < volume.atRest.copies ? volume.stale.filter(isAlive).join() : '';
      const isUnsaved = this.#needsBackup(set);
      if (!isUnsaved && returned === '') this.#takenUp.delete(set);
      const isBackupDue = isUnsaved && (last === undefined || clock.mono() - last.at > TAKE_UP_MS);
      const isCopyDue = returned !== '' && returned !== last?.returned;
      if (!(isBackupDue || isCopyDue) || restingMember(volume, isAlive) !== driver.peer.self) continue;
      if (isActive(ownerOf(state, set)?.task) || activeVolume(state, set) === undefined) continue;
      this.#takenUp.set(set, { at: clock.mono(), returned });
      this.#mount(set, this.#sessionOf(set)).catch((error: unknown) =>
        log.warn({ set, error: String(error) }, 'a replicated volume could not be mounted at rest'),
      );
    }
  }

  #sessionOf(set: DataSetId): Session {
    const { clock, withYieldingLock, closing } = this.#ctx;
    const session: Session = this.#sessions.get(set) ?? {
      permit: new EditPermit({
        clock,
        withLock: (work) => withYieldingLock(set, closing, work),
        announce: (signal) => this.#announce(set, session, signal),
      }),
      lent: undefined,
      users: 0,
      usedAt: clock.mono(),
      stack: undefined,
      mounting: undefined,
      requestedSaves: 0,
      isSaving: false,
      saveAfter: 0,
    };
    this.#sessions.set(set, session);
    return session;
  }

  /** The states of the slot's replicas on this machine. */
  #replicaStates(set: DataSetId): string[] {
    const { peer } = this.#ctx.driver;
    const { task, slot } = ownerOf(peer.state(), set) ?? {};
    return peer.replicas().flatMap((one) => (one.taskId === task?.id && one.slot === slot?.slot ? one.state : []));
  }

  /** The mount of a term at rest, or that of a replica which has exited and waits for its restart. */
  #usableMount(set: DataSetId): MountView | undefined {
    const { driver, mounter, starting, closing } = this.#ctx;
    const { peer } = driver;
    const volume = activeVolume(peer.state(), set);
    const mount = mounter.mountOf(set);
    if (mount?.phase !== 'mounted' || mount.mountId !== volume?.mountId || starting.has(set)) return undefined;
    if (closing.aborted || peer.isStoppingTasks() || !isLeftTo(peer.state(), set, peer.self)) return undefined;
    if (volume.atRest !== undefined) return mount;
    const states = this.#replicaStates(set);
    const isBetweenRuns = states.length > 0 && states.every((state) => state === 'backoff');
    return isBetweenRuns && assignedTo(peer.state(), set) === peer.self ? mount : undefined;
  }

  /** It goes on if the user gives up, because the next attempt needs it too. */
  #mount(set: DataSetId, session: Session): Promise<void> {
    const { driver, mounter, clock, closing, withYieldingLock } = this.#ctx;
    const mount = async (): Promise<void> => {
      this.#expectMountable(set);
      if (isActive(ownerOf(driver.peer.state(), set)?.task)) await delay(START_MS, undefined, { signal: closing });
      await withYieldingLock(set, closing, async (signal) => {
        // The records of an agent that has just started may be behind.
        await unlessAborted(driver.readCurrent(), signal);
        this.#expectMountable(set);
        await mounter.mount(set, signal, 'at-rest');
        if (activeVolume(driver.peer.state(), set) === undefined) await this.#restoreChosen(set, signal);
      });
    };
    session.mounting ??= mount().finally(() => {
      session.mounting = undefined;
      session.usedAt = clock.mono();
    });
    return session.mounting;
  }

  #expectMountable(set: DataSetId): void {
    const { driver, mounter, starting } = this.#ctx;
    const { peer } = driver;
    const state = peer.state();
    const volume = restingVolume(state, set);
    if (volume === undefined || !isLeftTo(state, set, peer.self) || peer.isStoppingTasks()) throw busy(set);
    // A replica's mount ends by itself, after its last backup.
    if (starting.has(set) || (volume.atRest === undefined && mounter.mountOf(set) !== undefined)) throw busy(set);
    if (activeVolume(state, set) === undefined && whyNoEdits(state, set, undefined) !== undefined) throw busy(set);
  }

  /** Takes the steps of a start that restores in place. A start continues them from wherever they end. */
  async #restoreChosen(set: DataSetId, signal: AbortSignal): Promise<void> {
    const { mounter, data, link, dataDir } = this.#ctx;
    const { active, mountId = '' } = mounter.recordOf(set) ?? {};
    const root = dataRootOf(dataDir, set);
    if (active !== undefined) {
      const base = await data.saveReplaced(set, root, signal);
      await mounter.commit(set, deactivateVolume, { set, mountId, base }, (volume) => volume?.base !== undefined);
    }
    const chosen = choiceOf(await data.restoreAtRest(set, root, signal));
    await unlessAborted(link.call('flush', { set }), signal);
    await mounter.commit(set, activateVolume, { set, mountId, chosen }, (volume) => volume?.active !== undefined);
  }

  async #allowChange(set: DataSetId, session: Session, hasEnded: () => boolean): Promise<void> {
    const { driver, clock } = this.#ctx;
    const begun = clock.mono();
    for (;;) {
      if (hasEnded()) throw busy(set);
      const obstacle = whyNoEdits(driver.peer.state(), set, session.stack);
      if (obstacle !== undefined && clock.mono() - begun > EDIT_WAIT_MS) throw new TaskOrgError('busy', obstacle);
      if (obstacle !== undefined || session.requestedSaves > 0) await delay(POLL_MS);
      else if (session.permit.renew()) return;
      else await session.permit.acquire();
    }
  }

  async #announce(set: DataSetId, session: Session, signal: AbortSignal): Promise<void> {
    const { mounter, data, dataDir } = this.#ctx;
    const volume = mounter.recordOf(set);
    if (volume === undefined || this.#usableMount(set) === undefined) throw busy(set);
    const { id, term, revision, atRest } = volume;
    const body = { set, id, term, ...(session.stack !== undefined && { stack: session.stack }) };
    const isApplied = (now: VolumeRecord | undefined): boolean => now?.revision !== revision && !now?.saved;
    // The term of a replica does not count as saved anyway.
    if (atRest !== undefined) await unlessAborted(mounter.commit(set, beginEdits, body, isApplied), signal);
    await data.beginEdits(set, dataRootOf(dataDir, set), signal);
    session.saveAfter = 0;
  }

  #needsBackup(set: DataSetId): boolean {
    const state = this.#ctx.driver.peer.state();
    const spec = ownerOf(state, set)?.task.spec;
    const isBackedUp = spec ? !isOffsiteOnly(spec) : newestBackup(state.dataSets.get(set)) !== undefined;
    return isBackedUp && hasUnsavedEdits(state, set) && assignedTo(state, set) === undefined;
  }

  async #backUp(set: DataSetId, session: Session, signal: AbortSignal): Promise<void> {
    const { mounter, data, clock } = this.#ctx;
    const volume = mounter.recordOf(set);
    if (volume === undefined) return;
    // Read first: an edit that the backup may lack raises it.
    const { id, revision } = volume;
    session.isSaving = true;
    session.saveAfter = clock.mono() + SAVE_RETRY_MS;
    try {
      const root = await data.save(set, signal);
      if (root === undefined) throw busy(set);
      await mounter.commit(set, markSavedAtRest, { set, id, revision, root }, (now) => now?.saved?.root === root);
    } catch (error) {
      if (mounter.recordOf(set)?.revision !== revision) session.saveAfter = 0;
      throw error;
    } finally {
      session.isSaving = false;
    }
  }
}
