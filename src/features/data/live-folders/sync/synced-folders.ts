import { hash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { rename, rm } from 'node:fs/promises';
import { dirname, join, posix } from 'node:path';
import { setImmediate } from 'node:timers/promises';
import type { PeerNotice } from '#core/peer/types.ts';
import { retry } from '#driver/retry.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { hasCode, ignoreEnoent, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { overlaps } from '#model/host-paths.ts';
import type { CheckResult } from '#model/machine-faults.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { isAddedOwner } from '#model/task-mounts.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { FeatureContext } from '#features/context.ts';
import type { Folder } from '../model.ts';
import { DeletionGuard, type GuardDeps } from '../service/deletions.ts';
import { DataGone } from '../service/place.ts';
import { isReachable, type Located, locateSource, type SourceDeps } from '../service/source.ts';
import type { Calls } from './calls.ts';
import { Links, type Session } from './links.ts';
import { SYNC_DIRECTORY, type SyncStatus, type VolumeSession } from './model.ts';
import type { HomeMethods, ProcessMethods } from './protocol.ts';
import type { ProcessUser, SyncProcess } from './sync-process.ts';

const RESTART_MS = 1000;
const RETRY_MS = 250;
/** How long a flush tries to reach a volume, and how long it may take in all. `up` also waits for a service's start. */
const FLUSH_MS = { reach: 20_000, reachForUp: 60_000, total: 300_000 };
/** A restart or a failover takes less. */
const REPORT_AFTER_MS = 60_000;

export interface SyncDeps {
  readonly ctx: FeatureContext;
  readonly api: ApiContext;
  readonly sources: SourceDeps & GuardDeps;
  readonly process: SyncProcess;
  promote(directory: string): Promise<void>;
}

interface Entry {
  readonly folder: Folder;
  readonly guard: DeletionGuard;
  status: SyncStatus;
  problemSince?: number | undefined;
  open?: { readonly session: Session; readonly located: Located } | undefined;
  /** The task that has the data, and its newest backup when the volume was last opened. */
  seen?: { readonly holder: string; readonly backup: string | undefined };
}

/** The agent's part of this machine's synchronized folders. It connects the synchronizers in the sync process to their volumes. */
export class SyncedFolders {
  readonly #deps: SyncDeps;
  readonly #links: Links;
  readonly #entries = new Map<string, Entry>();
  readonly #nextFlushes = new Map<string, Promise<TaskOrgError[]>>();
  /** By directory: why a folder did not become a mount. Undefined while the attempt is under way. */
  readonly #promotionErrors = new Map<string, string | undefined>();
  #child: Calls<ProcessMethods> | undefined;
  #unsubscribe: (() => void) | undefined;

  constructor(deps: SyncDeps) {
    this.#deps = deps;
    this.#links = new Links(deps.api.openStream);
    deps.process.home = this.#methods;
  }

  start(folder: Folder): void {
    const { api, sources } = this.#deps;
    const status = { problem: 'connecting', conflicts: [] };
    this.#entries.set(folder.directory, {
      folder,
      guard: new DeletionGuard(api, folder, sources),
      status,
      problemSince: api.clock.mono(),
    });
    this.#unsubscribe ??= api.notices.subscribe((notice) => this.#onNotice(notice));
    if (this.#child === undefined) this.#attach();
    else this.#startInChild(folder);
  }

  /** Resolves once the folder is no longer written. Its base stays. */
  async stop(directory: string): Promise<void> {
    const entry = this.#entries.get(directory);
    if (entry === undefined) return;
    this.#entries.delete(directory);
    const stopped = this.#child?.call('stop', directory);
    this.#release(entry);
    if (this.#entries.size === 0) {
      this.#unsubscribe?.();
      this.#unsubscribe = undefined;
      this.#child = undefined;
      this.#deps.process.detach(this.#user);
    }
    // A process that has died writes nothing either.
    await stopped?.catch(() => {});
  }

  /** Stops a folder for good, and deletes its base. */
  async remove(folder: Folder): Promise<void> {
    await this.stop(folder.directory);
    await rm(this.#stateFile(folder), { force: true });
  }

  /** Stops a folder, and leaves its base to another. */
  async moveBase(from: Folder, to: Folder): Promise<void> {
    await this.stop(from.directory);
    await rename(this.#stateFile(from), this.#stateFile(to)).catch(ignoreEnoent);
  }

  /** It has no base yet, as after an `up` whose services have not started. */
  isPending(folder: Folder): boolean {
    return this.#entries.has(folder.directory) && !existsSync(this.#stateFile(folder));
  }

  statusOf(directory: string): SyncStatus | undefined {
    return this.#entries.get(directory)?.status;
  }

  /** Waits until a stack's folders agree with their volumes. Returns an error for each one that does not. */
  flush(stack: string, fill: boolean): Promise<TaskOrgError[]> {
    // A command asks once for each of its tasks.
    return this.#nextFlushes.getOrInsertComputed(`${fill} ${stack}`, async (key) => {
      await setImmediate();
      this.#nextFlushes.delete(key);
      return await this.#flush(stack, fill);
    });
  }

  async #flush(stack: string, fill: boolean): Promise<TaskOrgError[]> {
    const { clock } = this.#deps.api;
    const startedAt = clock.mono();
    // Commands do not wait anew for a volume that has been out of reach for a while.
    const retryIf = (since: number) => (error: unknown) =>
      hasCode(error, 'unreachable') && clock.mono() < (fill ? startedAt + FLUSH_MS.reachForUp : since + FLUSH_MS.reach);
    const flush = async (directory: string): Promise<void> => {
      if (!this.#entries.has(directory)) return;
      if (this.#child === undefined) throw new TaskOrgError('unreachable', 'the sync process has ended');
      await unlessAborted(this.#child.call('flush', { directory, fill }), AbortSignal.timeout(FLUSH_MS.total));
    };
    const isDue = (folder: Folder): boolean => fill || !this.isPending(folder) || this.#usersOf(folder).some(isActive);
    const folders = [...this.#entries.values()].filter(({ folder }) => folder.stack === stack && isDue(folder));
    const results = folders.map(({ folder: { directory }, problemSince = startedAt }) =>
      retry(() => flush(directory), { pauseMs: RETRY_MS, retryIf: retryIf(problemSince) }).then(
        () => [],
        (cause: unknown) => {
          const { code, message } = toTaskOrgError(cause);
          const hint = 'task-org volume mounts shows the state of each folder';
          return [new TaskOrgError(code, `${directory} does not agree with the cluster: ${message}`, { hint })];
        },
      ),
    );
    return (await Promise.all(results)).flat();
  }

  /** Reports conflict files, and folders of deployed stacks that have not agreed for a while. */
  check(): CheckResult {
    const entries = [...this.#entries.values()];
    const isLasting = ({ folder, problemSince = Infinity }: Entry): boolean =>
      this.#deps.api.clock.mono() - problemSince > REPORT_AFTER_MS && this.#usersOf(folder).some(isActive);
    const fault = (cause: string, remedy: string): CheckResult => ({ affects: [], cause: cause.slice(0, 500), remedy });
    const stuck = entries.find(isLasting);
    if (stuck)
      return fault(
        `${stuck.folder.directory} is not synchronized: ${stuck.status.problem}`,
        'see task-org volume mounts',
      );
    const conflicts = entries.flatMap(({ status }) => status.conflicts);
    if (conflicts.length > 0)
      return fault(
        `files were changed on both sides, or large ones were replaced; the other version is in ${shortList(conflicts, 2)}`,
        'copy what you want from it, and delete it',
      );
    const unmounted = entries.find(({ folder }) => this.#promotionErrors.get(folder.directory) !== undefined);
    if (unmounted === undefined) return 'healthy';
    return fault(
      `${unmounted.folder.directory} shows no running database, because it cannot become a mount: ${this.#promotionErrors.get(unmounted.folder.directory)}`,
      'remove the cause, and restart the peer',
    );
  }

  readonly #user: ProcessUser = {
    onExit: () => {
      this.#child = undefined;
      this.#deps.ctx.log.warn({}, 'the sync process has ended; restarting it');
      for (const entry of this.#entries.values()) {
        this.#release(entry);
        this.#report(entry, { ...entry.status, problem: 'the sync process has ended' });
      }
      setTimeout(() => this.#child === undefined && this.#entries.size > 0 && this.#attach(), RESTART_MS).unref();
    },
  };

  #attach(): void {
    this.#child = this.#deps.process.attach(this.#user);
    for (const { folder } of this.#entries.values()) this.#startInChild(folder);
  }

  #startInChild(folder: Folder): void {
    const { directory, copiedAt } = folder;
    this.#child?.notify('start', { directory, copiedAt, stateFile: this.#stateFile(folder) });
  }

  /** A base is about one place in one volume. */
  #stateFile({ directory, volume, subPath }: Folder): string {
    const name = hash('sha256', JSON.stringify([directory, volume, subPath])).slice(0, 32);
    return join(this.#deps.ctx.dataDir, SYNC_DIRECTORY, `${name}.json`);
  }

  #entry(directory: string): Entry {
    const entry = this.#entries.get(directory);
    if (entry === undefined) throw new TaskOrgError('aborted', 'it is no longer synchronized');
    return entry;
  }

  readonly #methods: HomeMethods = {
    connect: (directory) => this.#connect(this.#entry(directory)),
    operate: ({ directory, ...envelope }) => {
      const { open } = this.#entry(directory);
      if (open === undefined) throw new TaskOrgError('unreachable', 'the connection to its volume has ended');
      return open.session.operate(envelope);
    },
    release: (directory) => this.#release(this.#entry(directory)),
    beforeDeletion: async ({ directory, names }) => {
      const { guard } = this.#entry(directory);
      for (const name of names) await guard.beforeDeletion(name);
    },
    promote: async (directory) => {
      // A failed attempt starts the folder anew, which must not try again.
      this.#promotionErrors.set(directory, undefined);
      await this.#deps.promote(directory).then(
        () => this.#promotionErrors.delete(directory),
        (error: unknown) => this.#promotionErrors.set(directory, toTaskOrgError(error).message),
      );
    },
    report: ({ directory, status }) => this.#report(this.#entry(directory), status),
  };

  #report(entry: Entry, status: SyncStatus): void {
    const { directory } = entry.folder;
    const { ctx, api } = this.#deps;
    const { problem } = status;
    if (problem !== undefined && problem !== entry.status.problem)
      ctx.log.info({ directory, problem }, 'folder is not synchronized');
    for (const file of new Set(status.conflicts).difference(new Set(entry.status.conflicts)))
      ctx.log.warn({ directory, file }, 'a version of a file was kept as a conflict file');
    entry.problemSince = problem === undefined ? undefined : (entry.problemSince ?? api.clock.mono());
    entry.status = status;
  }

  #release(entry: Entry): void {
    entry.open?.session.close();
    entry.open = undefined;
  }

  #wake({ folder }: Entry): void {
    this.#child?.notify('wake', folder.directory);
  }

  /** The services that mount the folder's volume. */
  #usersOf({ stack, volume }: Folder): TaskRecord[] {
    return [...this.#deps.api.driver.peer.state().tasks.values()].filter(
      ({ spec }) => spec.stack === stack && !isAddedOwner(spec) && spec.volumes.some(({ name }) => name === volume),
    );
  }

  #newestBackup(holder: string): string | undefined {
    return newestBackup(this.#deps.api.driver.peer.state().dataSets.get(dataSetOf(holder, 0)))?.root;
  }

  async #connect(entry: Entry): Promise<VolumeSession | 'gone'> {
    const { folder } = entry;
    try {
      entry.open ??= await this.#open(entry);
    } catch (error) {
      if (error instanceof DataGone) return 'gone';
      throw error;
    }
    const { id, isRunning, isReadOnly } = entry.open.session;
    if (this.#entries.get(folder.directory) !== entry) this.#release(entry);
    const users = this.#usersOf(folder);
    const bound = users
      .flatMap(({ spec }) => spec.volumes.filter(({ name }) => name === folder.volume))
      .map(({ subPath = '' }) => posix.relative(`/${folder.subPath ?? ''}`, `/${subPath}`));
    // The stack may since have been deployed from somewhere else.
    const file = this.#deps.sources.fileOf(folder.stack ?? '');
    const projectFile = file?.startsWith('/') && overlaps(dirname(file), folder.directory) ? file : undefined;
    const mayPromote = !this.#promotionErrors.has(folder.directory);
    return { id, isRunning, isReadOnly, mayPromote, isWanted: users.some(isActive), bound, projectFile };
  }

  async #open(entry: Entry): Promise<NonNullable<Entry['open']>> {
    const located = await locateSource(this.#deps.api, this.#deps.sources, entry.folder);
    const holder = located.request.place?.holder ?? '';
    entry.seen = { holder, backup: this.#newestBackup(holder) };
    const session: Session = await this.#links.open(located.node, located.request, {
      onChange: () => this.#wake(entry),
      onEnd: () => {
        // A failure to open is retried with pauses.
        if (entry.open?.located !== located) return;
        this.#release(entry);
        this.#wake(entry);
      },
    });
    return { session, located };
  }

  /** An open volume announces its changes. One that is closed can change by a start of its service, or by a restore. */
  #onNotice(notice: PeerNotice): void {
    const { api } = this.#deps;
    if (notice.type === 'member') this.#links.endUnless(isReachable(api));
    if (notice.type !== 'tasks-changed' && notice.type !== 'records-changed') return;
    const { tasks } = api.driver.peer.state();
    const stacks = notice.type === 'tasks-changed' ? notice.tasks.map((id) => tasks.get(id)?.spec.stack) : [];
    for (const entry of this.#entries.values()) {
      const { folder, open, seen } = entry;
      const isRestored = open === undefined && seen !== undefined && seen.backup !== this.#newestBackup(seen.holder);
      if (!isRestored && !stacks.includes(folder.stack)) continue;
      try {
        open?.located.expectCurrent();
      } catch {
        this.#release(entry);
      }
      if (seen) entry.seen = { ...seen, backup: this.#newestBackup(seen.holder) };
      if (entry.open === undefined) this.#wake(entry);
    }
  }
}
