import { rmSync, writeFileSync } from 'node:fs';
import { rm, rmdir } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { readMounts } from '#adapters/host/mounts.ts';
import { isUnderPressure } from '#adapters/host/pressure.ts';
import { bootId } from '#adapters/process/proc-fs.ts';
import type { DataSetId } from '#model/backups.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { clearRecent } from '../core/recent.ts';
import { writeChangedBlocks } from './changed-blocks.ts';
import type { CopyFiles } from './copy-files.ts';
import { copyDir, DamagedCopy, damageOf } from './copy-layout.ts';
import { DamageWatch } from './damage-watch.ts';
import {
  type AgentCalls,
  DATA_NAME,
  type MountSettings,
  type MountView,
  mountPoint,
  mountsDir,
  type OpenRequest,
  serverPidFile,
  type CopyIntegrity,
} from './control.ts';
import { prepareMountPoint } from './mount-point.ts';
import * as ext4 from './file-system.ts';
import { FileSystemWatch } from './file-system-watch.ts';
import { FuseDevice, REQUEST_MEMORY_BYTES, readInterruptedMount } from './fuse-device.ts';
import { FuseHolder } from './fuse-holder.ts';
import type { InterruptedMount } from './latest-writes.ts';
import { detachMount, mountFuseFile } from './libc.ts';
import { offlineTools } from './offline-tools.ts';
import { PrimaryRunner } from './primary-runner.ts';
import { adoptMounts, forgetMount, type SavedMount, savedDir, saveMount } from './saved-mount.ts';
import { describeFault, stalledMs, statusOf } from './status.ts';
import { inWholeBlocks } from './whole-blocks.ts';

// One mount of a volume on its primary, from the first checkpoint to the last. It can outlive a server, and then spans several terms.

/** How long an unmount is retried. */
const BUSY_MS = 1000;
const BUSY_RETRY_MS = 50;
const LAST_CHECKPOINT_MS = 3000;
const REPAIR_LOG_MS = 10_000;
/** Commits move a few blocks for each flush. */
const BULK_BYTES_PER_FLUSH = 256 * 1024;

export interface MountDependencies {
  readonly dataDir: string;
  readonly agent: AgentCalls;
  /** Its phase has changed, or it has ended. */
  onChange(): void;
}

export class MountedVolume {
  readonly set: DataSetId;
  readonly id: string;
  readonly mountId: string;
  readonly dir: string;
  phase: MountView['phase'] | 'closed';
  term = 0;
  runner: PrimaryRunner | undefined;
  readonly #deps: MountDependencies;
  readonly #aborted = new AbortController();
  /** The loop device has let go of the file. */
  readonly #released = Promise.withResolvers<void>();
  #holder: FuseHolder | undefined;
  #device: FuseDevice | undefined;
  #settings: MountSettings | undefined;
  #setUp: Promise<unknown> = Promise.resolve();
  #ended: Promise<void> | undefined;
  readonly #fileSystem: FileSystemWatch;
  #sectorBytes = ext4.SECTOR_BYTES;
  #damage: DamageWatch | undefined;
  /** Why its own copy completes no more flushes. */
  #failure: Error | undefined;
  #repairLoggedAt = Number.NEGATIVE_INFINITY;
  /** e2fsck is replaying the journal. */
  #isChecking = false;
  #adoptedAt: number | undefined;
  #traffic = { bytes: 0, flushes: 0, isBulk: false };

  constructor(deps: MountDependencies, { set, id, mountId }: Pick<MountView, 'set' | 'id' | 'mountId'>) {
    this.#deps = deps;
    this.set = set;
    this.id = id;
    this.mountId = mountId;
    this.dir = mountPoint(deps.dataDir, set);
    this.phase = 'opening';
    this.#fileSystem = new FileSystemWatch(this.dir, deps.dataDir);
  }

  static adoptAll(deps: MountDependencies): Promise<MountedVolume[]> {
    return adoptMounts(deps, (saved) => {
      const volume = new MountedVolume(deps, saved);
      return volume.#adopt(saved) ? volume : undefined;
    });
  }

  #adopt(saved: SavedMount): boolean {
    try {
      this.#hold(FuseHolder.adopt(serverPidFile(this.#deps.dataDir), saved.holder));
    } catch {
      return false;
    }
    this.#fileSystem.sizeBytes = saved.sizeBytes;
    this.#sectorBytes = saved.sectorBytes ?? 4096;
    this.phase = 'orphaned';
    this.#adoptedAt = performance.now();
    return this.#holder !== undefined;
  }

  #hold(holder: FuseHolder | undefined): void {
    this.#holder = holder;
    if (holder === undefined) return;
    holder.onReplaced = () => this.#save();
    holder.onLost = this.#warn('a replicated volume would not survive a restart of its server');
  }

  #save(): void {
    if (this.#holder === undefined) return;
    const { set, id, mountId } = this;
    const sizeBytes = this.#failure ? 0 : this.#fileSystem.sizeBytes;
    const holder = { ...this.#holder.name, boot: bootId() };
    saveMount(this.#deps.dataDir, { set, id, mountId, holder, sizeBytes, sectorBytes: this.#sectorBytes });
  }

  /** Begins a term. The mount is aborted if that fails. */
  async open(
    request: OpenRequest,
    openFiles: (interrupted: InterruptedMount | undefined) => Promise<CopyFiles>,
  ): Promise<CopyIntegrity> {
    const isResumed = this.phase === 'orphaned';
    const { signal } = this.#aborted;
    this.phase = 'opening';
    this.term = request.term;
    this.#settings = request;
    const setUp = async (): Promise<void> => {
      const files = await openFiles(this.#holder && readInterruptedMount(this.#holder)).catch((error: Error) => {
        this.#failure = error;
        throw error;
      });
      const runner = await this.#startRunner(files, request);
      // What a member lacks of the unflushed writes of earlier terms must not be read here.
      await unlessAborted(runner.checkpoint(), signal);
      if (isResumed) this.#serve(runner);
      else await this.#mount(runner, request);
      signal.throwIfAborted();
    };
    this.#setUp = setUp();
    try {
      await this.#setUp;
    } catch (error) {
      await this.abort();
      const damage = damageOf(this.#failure ?? {});
      if (damage === undefined) throw error;
      return { damage };
    }
    // The flushes of formatting, checking and mounting were not the task's.
    if (this.runner !== undefined) clearRecent(this.runner.state.waits);
    this.phase = 'mounted';
    this.#deps.onChange();
    return {};
  }

  async #startRunner(files: CopyFiles, request: OpenRequest): Promise<PrimaryRunner> {
    const { agent } = this.#deps;
    const { set, id, term } = request;
    const runner = new PrimaryRunner(files, request, {
      offer: (node) => agent.offer({ set, id, term, node }),
      propose: (proposal) => void agent.propose({ set, id, proposal }).catch(() => {}),
      onRepaired: (node, piece) => {
        if (performance.now() - this.#repairLoggedAt < REPAIR_LOG_MS) return;
        this.#repairLoggedAt = performance.now();
        this.#log('error', { on: node, piece }, 'a damaged piece was repaired from another copy; check this disk');
      },
      onUnverified: (blocks) =>
        this.#log('warn', { blocks }, 'blocks that were written just before a crash are accepted without a checksum'),
      onLinkDown: (node, error) => this.#log('warn', { on: node, error }, 'the connection to a copy has ended'),
      onDiskFailed: (error) => {
        this.#failure = error;
        if (this.phase === 'opening') void this.abort();
        forgetMount(this.#deps.dataDir, set);
      },
    });
    try {
      await runner.ready;
      this.#aborted.signal.throwIfAborted();
    } catch (error) {
      await runner.close();
      throw error;
    }
    this.runner = runner;
    this.#damage = new DamageWatch(runner, request.damaged.includes(request.self));
    this.update(this.#settings ?? request);
    return runner;
  }

  #log(level: 'info' | 'warn' | 'error', fields: object, message: string): void {
    void this.#deps.agent.log({ level, fields: { set: this.set, ...fields }, message });
  }

  #warn(message: string): (error: unknown) => void {
    return (error) => this.#log('warn', { error: String(error) }, message);
  }

  #serve(runner: PrimaryRunner): void {
    this.#aborted.signal.throwIfAborted();
    this.#device = new FuseDevice(this.#holder as FuseHolder, this.term, {
      ...inWholeBlocks({
        read: (into, offset) => runner.read(into, offset),
        write: (write, done) => {
          const { data } = write;
          if (!this.#isChecking || data === undefined) return runner.write(write, done);
          writeChangedBlocks(runner, { ...write, data }).then(
            () => done(),
            () => done(true),
          );
        },
      }),
      flush: (done) => runner.flush(done),
      onEnd: () => {
        this.#released.resolve();
        if (this.phase === 'mounted') void this.abort();
      },
    });
  }

  async #mount(runner: PrimaryRunner, { mode, sizeBytes: limit }: OpenRequest): Promise<void> {
    const { dataDir } = this.#deps;
    const file = join(savedDir(dataDir), `${this.mountId}.device`);
    this.#hold(FuseHolder.create(serverPidFile(dataDir), REQUEST_MEMORY_BYTES));
    this.#save();
    prepareMountPoint(this.dir);
    writeFileSync(file, '');
    const onUndo = (undo: string): void =>
      this.#log('warn', { undo }, 'e2fsck has checked a replicated volume in full');
    try {
      mountFuseFile((this.#holder as FuseHolder).fuseFd, file);
      this.#serve(runner);
      await ext4.withLoopDevice(file, async (device) => {
        // The loop device keeps the file system alive, and nothing else should open it.
        detachMount(file);
        const wanted = ext4.wantedBytes(limit, dataDir);
        const tools = offlineTools(runner, device, copyDir(dataDir, this.id), onUndo);
        if (mode === 'create') await ext4.format(device, wanted);
        else {
          this.#isChecking = true;
          await tools.check();
          this.#isChecking = false;
        }
        let usage = await ext4.usageOf(device);
        if (ext4.shouldGrow(usage, limit, wanted) && !ext4.canGrowMounted()) {
          await tools.grow(wanted);
          usage = await ext4.usageOf(device);
        }
        if (runner.state.counts.flushes === 0)
          throw new Error('this kernel does not pass flushes through a loop device');
        await ext4.mount(device, this.dir);
        this.#fileSystem.sizeBytes = usage.sizeBytes;
      });
    } finally {
      detachMount(file);
      rmSync(file, { force: true });
    }
    this.#save();
  }

  update(settings: MountSettings): void {
    this.#settings = settings;
    this.runner?.post({ type: 'record', record: settings.record });
    this.runner?.post({ type: 'plan', plan: settings.plan });
  }

  /** Once a second. */
  async maintain(): Promise<void> {
    const isMounted = this.phase === 'mounted';
    this.#measureTraffic();
    const isResyncing = isMounted && this.runner?.state.links.values().some(({ phase }) => phase === 'resyncing');
    if (isResyncing) this.runner?.post({ type: 'pressure', isBusy: isUnderPressure() });
    this.#damage?.tick(isMounted ? (blocks) => ext4.filesAt(ext4.deviceAt(this.dir), blocks) : undefined);
    if (isMounted) await this.#growIfDue().catch(this.#warn('the size of a replicated volume was not updated'));
  }

  async #growIfDue(): Promise<void> {
    if (!(await this.#fileSystem.growIfDue(this.#settings?.sizeBytes ?? null))) return;
    this.#save();
    this.#log('info', { sizeBytes: this.#fileSystem.sizeBytes }, 'a replicated volume has grown');
  }

  #measureTraffic(): void {
    if (this.runner === undefined) return;
    const { readBytes, state } = this.runner;
    // A flush that follows no write gets no number.
    const [bytes, flushes, before] = [readBytes + state.counts.writtenBytes, state.seq, this.#traffic];
    const isBulk = bytes - before.bytes > BULK_BYTES_PER_FLUSH * (1 + flushes - before.flushes);
    this.#traffic = { bytes, flushes, isBulk };
  }

  stalledMs = (): number =>
    this.runner === undefined
      ? Math.round(performance.now() - (this.#adoptedAt ?? performance.now()))
      : stalledMs(this.runner.state);

  view(table = readMounts()): MountView {
    const { set, id, mountId, term, runner } = this;
    const { sizeBytes, growthError } = this.#fileSystem;
    const diskError = runner?.diskError ?? '';
    const { usage, fault } =
      this.phase === 'mounted'
        ? this.#fileSystem.examine(table)
        : { usage: { sizeBytes, usedBytes: 0 }, fault: undefined };
    const error = diskError || [describeFault(fault), growthError].filter(Boolean).join('; ').slice(0, 400);
    const damage = this.#damage?.view();
    const status = { ...statusOf(set, runner?.state, usage, error, damage), stalledMs: this.stalledMs() };
    const phase = this.phase === 'closed' ? 'closing' : this.phase;
    return {
      set,
      id,
      mountId,
      term,
      phase,
      hasDiskError: diskError !== '',
      hasBulkIo: this.#traffic.isBulk,
      hasLargeSectors: this.#sectorBytes > ext4.SECTOR_BYTES,
      awaitsGrowth: growthError !== '',
      fault: this.#failure && !(this.#failure instanceof DamagedCopy) ? 'sync-failed' : fault,
      damage,
      status,
    };
  }

  /**
   * Flushes, unmounts, and takes a checkpoint so that the next primary has nothing to compare. No replica may be using it.
   * `onCheckpoint` is called if that succeeds, and nothing can write to the file system any more.
   */
  async close(onCheckpoint?: () => void): Promise<void> {
    if (this.phase !== 'mounted') return await this.abort();
    const { signal } = this.#aborted;
    this.phase = 'closing';
    this.#deps.onChange();
    let isClean = false;
    try {
      const isReadOnly = await unlessAborted(this.#writeOut(), signal);
      if (!(await unlessAborted(this.#unmount(signal), signal))) return;
      const finish = async (): Promise<void> => {
        if (!isReadOnly) await this.#released.promise;
        await this.runner?.checkpoint();
        isClean = true;
        onCheckpoint?.();
        await this.#released.promise;
      };
      await Promise.race([finish(), delay(LAST_CHECKPOINT_MS, undefined, { signal })]);
    } catch (error) {
      if (!isClean) this.#log('warn', { error: String(error) }, 'a replicated volume was not closed cleanly');
    } finally {
      await this.abort();
    }
  }

  /**
   * The unmount writes nothing while there is a mount elsewhere, and the engine keeps a container's until it has taken the
   * network down. False if the file system could only be flushed, not made read-only.
   */
  async #writeOut(): Promise<boolean> {
    try {
      await ext4.makeReadOnly(this.dir);
      return true;
    } catch {
      await ext4.flush(this.dir);
      return false;
    }
  }

  /** False if it stays busy. Something like an operator's shell must not keep a task from moving, so it is then only flushed. */
  async #unmount(signal: AbortSignal): Promise<boolean> {
    for (const until = performance.now() + BUSY_MS; performance.now() < until;) {
      await ext4.unmount(this.dir, false).catch(() => delay(BUSY_RETRY_MS, undefined, { signal }));
      if (!this.#isMounted()) return true;
    }
    this.#log('warn', {}, 'another program has files of a replicated volume open; it is unmounted by force');
    await ext4.flush(this.dir);
    return false;
  }

  #isMounted = (): boolean => ext4.mountsBelow(mountsDir(this.#deps.dataDir)).has(this.dir);

  /** Ends the mount at once, like a power cut: waiting and later requests fail. Resolves when nothing is left of it. */
  abort(): Promise<void> {
    this.#ended ??= this.#end();
    return this.#ended;
  }

  async #end(): Promise<void> {
    this.phase = 'closing';
    this.#aborted.abort(new Error('the volume was closed'));
    const closed = this.runner?.close();
    this.#device?.close();
    this.#holder?.close();
    this.#holder = undefined;
    await this.#setUp.catch(() => {});
    await closed;
    if (this.#isMounted()) await ext4.unmount(this.dir, true).catch(this.#warn('a replicated volume stays mounted'));
    forgetMount(this.#deps.dataDir, this.set);
    if (!this.#isMounted())
      await rm(join(this.dir, DATA_NAME), { force: true })
        .then(() => rmdir(this.dir))
        .catch(() => {});
    this.phase = 'closed';
    this.#deps.onChange();
  }
}
