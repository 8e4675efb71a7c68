import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { hasQueuedStarts } from '#core/starts/start-times.ts';
import type { CommandDescriptor } from '#core/state/types.ts';
import { peerName } from '#core/state/peer-name.ts';
import { replicatedVolumes, type VolumeDamage, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import { pollUntil, retry } from '#driver/retry.ts';
import type { DataSetId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ReplicationPolicy } from '#model/task-replication.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { commit } from '#services/commit.ts';
import type { FeatureContext } from '#features/context.ts';
import { openAtRest } from '../core/at-rest.ts';
import { createVolume, openVolume, reportDamage, withdrawCopy } from '../core/commands.ts';
import type { MountView, OpenRequest, CopyIntegrity } from '../server/control.ts';
import { copyDir } from '../server/copy-layout.ts';
import { Planner } from './planner.ts';
import { Recoveries } from './recoveries.ts';
import type { ServerLink } from './server-link.ts';

const POLL_MS = 10;
const APPLY_MS = 5000;
/** The old primary may change the record until this machine's assignment is applied everywhere. */
const ATTEMPTS = 3;

/** A replica never runs in a term at rest. */
type Purpose = 'replica' | 'at-rest';

const randomId = (): string => randomBytes(16).toString('hex');

/** Makes this machine the primary of a volume: commits a new term, and has the server mount it. */
export class Mounter {
  readonly planner: Planner;
  readonly recoveries: Recoveries;
  readonly #ctx: FeatureContext;
  readonly #link: ServerLink;

  constructor(ctx: FeatureContext, link: ServerLink) {
    this.#ctx = ctx;
    this.#link = link;
    this.recoveries = new Recoveries(
      ctx.clock,
      () => link.mounts,
      () => hasQueuedStarts(ctx.driver.clusterView()),
    );
    this.planner = new Planner(ctx.driver, ctx.clock, this.recoveries, ctx.dataDir);
  }

  recordOf(set: DataSetId): VolumeRecord | undefined {
    return replicatedVolumes.get(this.#ctx.driver.peer.state(), set);
  }

  mountOf(set: DataSetId): MountView | undefined {
    return this.#link.mounts.find((mount) => mount.set === set);
  }

  /** Resolves once `isApplied` holds for the local record. */
  async commit<T>(
    set: DataSetId,
    command: CommandDescriptor<T>,
    body: T,
    isApplied: (volume: VolumeRecord | undefined) => boolean,
  ): Promise<void> {
    const { driver, clock } = this.#ctx;
    await commit(
      driver,
      `a change of the replicated volume of ${set}`,
      command.create({ by: driver.peer.self, at: clock.wall() }, body),
    );
    if (!(await pollUntil(() => isApplied(this.recordOf(set)), { everyMs: POLL_MS, timeoutMs: APPLY_MS, clock })))
      throw new TaskOrgError('no_quorum', `the record of ${set} has not arrived here`, { retryable: true });
  }

  /** The mount, if this machine has the current one. Waits while it is being opened, resumed or closed. */
  async current(set: DataSetId, signal: AbortSignal): Promise<MountView | undefined> {
    for (; ; await delay(POLL_MS, undefined, { signal })) {
      const mount = this.mountOf(set);
      if (!this.#link.isSettled) continue;
      if (mount === undefined || mount.mountId !== this.recordOf(set)?.mountId) return undefined;
      if (mount.phase === 'mounted') return mount;
    }
  }

  /** Mounts the recorded volume. Throws no_runtime if this machine's copy cannot be used, so that another machine is tried. */
  async mount(set: DataSetId, signal: AbortSignal, purpose: Purpose = 'replica'): Promise<void> {
    const mount = await this.current(set, signal);
    const isOfThisEpoch = this.recordOf(set)?.epochId === this.#ctx.driver.peer.state().cluster?.epochId;
    const isOutdated = mount?.awaitsGrowth || mount?.hasLargeSectors || mount?.fault !== undefined;
    const isForPurpose = (this.recordOf(set)?.atRest === undefined ? 'replica' : 'at-rest') === purpose;
    if (mount !== undefined && isOfThisEpoch && isForPurpose && !isOutdated) return;
    if (mount !== undefined)
      await unlessAborted(
        this.#link.call('close', { mountId: mount.mountId, force: !isOfThisEpoch || mount.fault === 'sync-failed' }),
        signal,
      );
    const mountId = randomId();
    await retry(() => this.#beginTerm(set, mountId, purpose), {
      attempts: ATTEMPTS,
      retryIf: (error) => (error as TaskOrgError).code === 'refused',
      beforeRetry: () => this.#ctx.driver.readCurrent(),
    });
    await this.#open(set, mountId, 'mount', signal);
  }

  /** Mounts a new, empty volume in place of the recorded one. */
  async create(set: DataSetId, signal: AbortSignal, policy?: ReplicationPolicy): Promise<void> {
    const [id, mountId] = [randomId(), randomId()];
    this.planner.forget(set);
    await this.commit(set, createVolume, { set, id, mountId }, (volume) => volume?.id === id);
    await this.#open(set, mountId, 'create', signal, policy);
  }

  /** Continues a mount that an earlier server has left. */
  async resume({ set, mountId }: MountView, signal: AbortSignal): Promise<void> {
    const volume = this.#require(set);
    // The page cache of this mount knows nothing of what another primary has written.
    if (volume.mountId !== mountId) throw new TaskOrgError('refused', `${set} has had another primary`);
    await this.#commitTerm(set, volume, mountId);
    await this.#open(set, mountId, 'resume', signal);
  }

  /** The last member stays one, because its disk may recover, and no other copy has all writes. */
  async giveUpCopy(set: DataSetId, volume: VolumeRecord, reason: string): Promise<void> {
    const { driver, log } = this.#ctx;
    const { id, revision, inSync } = volume;
    const { self } = driver.peer;
    log.error({ set, id, damage: reason }, "this machine's copy of a replicated volume is damaged");
    if (inSync.length > 1)
      await this.commit(set, withdrawCopy, { set, id, revision, reason }, (now) => now?.revision !== revision);
    else {
      const where = `its last copy, on ${peerName(driver.peer.state(), self)}, cannot be used`;
      await this.reportDamage(set, volume, { reason: `${where}: ${reason}`.slice(0, 480) });
    }
  }

  async reportDamage(
    set: DataSetId,
    { id, term, damage: before }: VolumeRecord,
    damage: VolumeDamage | null,
  ): Promise<void> {
    const isSame = (other: VolumeDamage | undefined): boolean => other?.reason === damage?.reason;
    if (!isSame(before)) await this.commit(set, reportDamage, { set, id, term, damage }, (now) => isSame(now?.damage));
  }

  async #requireIntact(set: DataSetId, { damage }: CopyIntegrity): Promise<void> {
    if (damage === undefined) return;
    await this.giveUpCopy(set, this.#require(set), damage);
    throw new TaskOrgError('no_runtime', `this machine's copy of its volumes cannot be used: ${damage}`);
  }

  #require(set: DataSetId): VolumeRecord {
    const volume = this.recordOf(set);
    if (volume === undefined) throw new TaskOrgError('not_found', `the replicated volume of ${set} has been removed`);
    return volume;
  }

  async #beginTerm(set: DataSetId, mountId: string, purpose: Purpose): Promise<void> {
    const { dataDir, driver } = this.#ctx;
    const volume = this.#require(set);
    const { id, parent = id, checkpoint, revision } = volume;
    if (!volume.inSync.includes(driver.peer.self))
      throw new TaskOrgError('no_runtime', 'this machine has no in-sync copy of its volumes');
    if (purpose === 'at-rest')
      return await this.commit(
        set,
        openAtRest,
        { set, id, revision, mountId },
        (now) => (now?.term ?? 0) > volume.term,
      );
    if (volume.epochId === driver.peer.state().cluster?.epochId) return await this.#commitTerm(set, volume, mountId);
    // The other copies are about to be given up.
    const onDisk = existsSync(copyDir(dataDir, id)) || checkpoint > 0 ? id : parent;
    await this.#requireIntact(set, await this.#link.call('inspect', { set, id: onDisk, checkpoint }));
    const next = { set, id: randomId(), mountId, parent: id };
    await this.commit(set, createVolume, next, (now) => now?.id === next.id);
  }

  async #commitTerm(set: DataSetId, volume: VolumeRecord, mountId: string): Promise<void> {
    const { id, revision, term, primary } = volume;
    if (this.#ctx.driver.clusterView().condition(primary).kind === 'lost') this.recoveries.failingOver(set);
    // Lost members are dropped only once this machine's copy has proved intact.
    await this.commit(set, openVolume, { set, id, revision, mountId, drop: [] }, (now) => (now?.term ?? 0) > term);
  }

  async #open(
    set: DataSetId,
    mountId: string,
    mode: OpenRequest['mode'],
    signal: AbortSignal,
    policy?: ReplicationPolicy,
  ): Promise<void> {
    const volume = this.#require(set);
    if (volume.mountId !== mountId)
      throw new TaskOrgError('no_quorum', `another machine has taken over ${set}`, { retryable: true });
    const { id, term, parent } = volume;
    const settings = this.planner.settingsFor(set, volume, this.#link.mounts, policy);
    const damaged = volume.damage === undefined ? [] : (volume.damage.nodes ?? volume.inSync);
    const request = { set, id, term, parent, mountId, mode, damaged, self: this.#ctx.driver.peer.self, ...settings };
    const begun = this.#ctx.clock.mono();
    const opened = this.#link.call('open', request).catch((cause: Error) => {
      throw new TaskOrgError('runtime_failed', `its replicated volume cannot be mounted: ${cause.message}`, {
        retryable: true,
        cause,
      });
    });
    await this.#requireIntact(set, await unlessAborted(opened, signal));
    this.#ctx.log.info(
      { set, id, term, mode, ms: Math.round(this.#ctx.clock.mono() - begun) },
      'replicated volume mounted',
    );
  }
}
