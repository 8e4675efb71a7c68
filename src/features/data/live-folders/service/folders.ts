import { existsSync } from 'node:fs';
import { readdir, realpath, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { setImmediate } from 'node:timers/promises';
import { writeWhole } from '#adapters/data-dir/data-dir.ts';
import { LIVE_FOLDER_TYPE, liveMounts, readMounts } from '#adapters/host/mounts.ts';
import { groupOwner } from '#core/state/groups.ts';
import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { allowAdvice, bindGrants, type Grantee, granteeOf, isWithin, missingGrants } from '#model/host-access.ts';
import { overlaps } from '#model/host-paths.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { findTaskOrContainer } from '#services/api/find-task.ts';
import type { FeatureContext } from '#features/context.ts';
import { allowsTarget } from '#features/applications/host-access/service.ts';
import { recordLive } from '#features/data/project-volumes/core.ts';
import { isAdoptedSeed, mayBeBindOf } from '#features/data/project-volumes/document.ts';
import { mountSourceOf, release } from '../fuse/mount-point.ts';
import {
  FILES,
  type Folder,
  type FolderView,
  isMount,
  MAX_FOLDERS,
  type MountRequest,
  type MountStatus,
} from '../model.ts';
import { SYNC_VERSION } from '../sync/model.ts';
import type { SyncProcess } from '../sync/sync-process.ts';
import { SyncedFolders } from '../sync/synced-folders.ts';
import { keepBootUnit } from './boot-unit.ts';
import { DeletionGuard, type GuardDeps } from './deletions.ts';
import { readFolders } from './list-file.ts';
import { linkToMountProcess, type MountLink } from './mount-process.ts';
import { afterRename, findVolume, withPlace } from './place.ts';
import { Relay } from './relay.ts';
import type { SourceDeps } from './source.ts';
import { runTool, updateContainers } from './tools.ts';

/** A synchronized folder keeps its own owner and mode. */
const NO_ACCESS = { uid: 0, gid: 0, mode: 0 };

interface FolderUser {
  readonly stack?: string;
  readonly task?: string;
  readonly isBind?: boolean;
}

interface Entry {
  folder: Folder;
  /** Only a mount has one. */
  readonly relay?: Relay;
}

/** Keeps each live folder of this machine mounted, and connected to the machine that runs its task. */
export class Folders {
  readonly synced: SyncedFolders;
  readonly #ctx: FeatureContext;
  readonly #api: ApiContext;
  readonly #sources: SourceDeps & GuardDeps;
  readonly #entries = new Map<string, Entry>();
  #link: MountLink | undefined;
  #configuring: Promise<MountStatus> | undefined;
  /** The mounts whose originals `settle` has dealt with. */
  #settled = new Set<string>();
  #errors: readonly string[] = [];
  readonly #inTurn = serialQueue();
  readonly #unsubscribe: () => void;

  constructor(ctx: FeatureContext, api: ApiContext, sources: SourceDeps & GuardDeps, syncProcess: SyncProcess) {
    this.synced = new SyncedFolders({
      ctx,
      api,
      sources,
      process: syncProcess,
      promote: (directory) => this.promote(directory),
    });
    this.#sources = sources;
    this.#ctx = ctx;
    this.#api = api;
    for (const folder of readFolders(ctx.dataDir)) this.#start(withPlace(ctx.driver.peer.state(), folder));
    this.#unsubscribe = api.notices.subscribe(({ type }) => type === 'records-changed' && this.#followRenames());
    this.#followRenames();
    // The boot unit names the program of this release.
    this.#inTurn(() => this.#save(this.#folders()))
      .then(() => this.settle())
      .catch((error: unknown) => ctx.log.warn({ error: String(error) }, 'live folders are not all mounted'));
  }

  list(): FolderView[] {
    return [...this.#entries.values()].map(({ folder: whole, relay }) => {
      const { access: _, place: _place, ...folder } = whole;
      const pending = this.synced.isPending(whole) && { isPending: true };
      const problem = relay ? relay.problem : this.synced.statusOf(folder.directory)?.problem;
      return { ...folder, isConnected: problem === undefined, ...(problem && { problem }), ...pending };
    });
  }

  /** Throws unless this machine may mount a live folder at `directory` for that stack or task. A bind needs no grant. */
  async check(directory: string, { stack, task, isBind = false }: FolderUser): Promise<void> {
    const { peer } = this.#ctx.driver;
    const refusal = (problem: string, hint: string) => new TaskOrgError('refused', `${directory} ${problem}`, { hint });
    if (process.getuid?.() !== 0) throw refusal('cannot be mounted', 'a live folder needs a peer that runs as root');
    const known = this.#entries.get(directory)?.folder;
    if (known !== undefined && isMount(known)) return;
    if (!existsSync('/dev/fuse')) throw refusal('cannot be mounted', 'a live folder needs /dev/fuse');
    const mounted = this.#folders().filter(isMount);
    const taken = [await realpath(this.#ctx.dataDir), ...mounted.map((one) => one.directory)];
    const other =
      taken.find((one) => overlaps(one, directory)) ??
      readMounts().find(({ point }) => point !== directory && isWithin(point, directory))?.point;
    if (other !== undefined) throw refusal(`overlaps ${other}`, 'choose another directory');
    const ofStack = stack === undefined ? undefined : ({ kind: 'stack', name: stack } as const);
    const grantee = task === undefined ? ofStack : granteeOf(findTaskOrContainer(peer, task).spec);
    if (!isBind && !(await allowsTarget({ source: directory }, this.#allowedTo(grantee))))
      throw refusal('is not allowed on this machine', allowAdvice(bindGrants({ source: directory }), grantee));
    if (mounted.length >= MAX_FOLDERS)
      throw refusal(`cannot be mounted: a machine has at most ${MAX_FOLDERS} live folders`, 'unmount one');
  }

  #allowedTo(grantee: Grantee | undefined): string[] {
    const { allowList } = this.#ctx;
    return [...allowList.entries(), ...allowList.entries(grantee)];
  }

  /**
   * Makes a path live, or gives a live one a new target. A request with `volume` must come from root on this machine. Without it, a new
   * directory that has files is refused with already_exists.
   */
  async mount(request: MountRequest): Promise<void> {
    // Until every machine can serve it, the bind is not listed, and `up` goes on merging its edits.
    if (!isMount(request) && !clusterSupports(this.#ctx.driver.peer.state(), SYNC_VERSION)) return;
    await this.#inTurn(async () => {
      const known = this.#entries.get(request.directory)?.folder;
      const wanted = await (request.volume === undefined ? this.#ofTask(request, known) : this.#ofBind(request, known));
      const folder = withPlace(this.#ctx.driver.peer.state(), wanted);
      if (known === undefined && !isMount(folder)) await this.#takeOverMoved(folder);
      if (!sameValue(folder, known)) await this.#put(folder, known);
    });
    await this.settle();
  }

  /** A synchronized folder of the same data whose path is gone has moved here, or was replaced by this one. */
  async #takeOverMoved(folder: Folder): Promise<void> {
    for (const one of this.#folders()) {
      if (isMount(one) || one.volume !== folder.volume || existsSync(one.directory)) continue;
      await this.synced.moveBase(one, { ...one, directory: folder.directory });
      this.#stop(one.directory);
    }
  }

  /** Replaces a synchronized folder, whose edits have all been delivered, by a mount. */
  async promote(directory: string): Promise<void> {
    const copiedAt = this.#ctx.clock.wall();
    await this.#inTurn(async () => {
      const known = this.#entries.get(directory)?.folder;
      if (known === undefined || isMount(known)) return;
      const { mode: _, ...request } = known;
      await this.#put(await this.#ofBind({ ...request, copiedAt }, undefined), known);
      await this.synced.remove(known);
    });
    await this.settle();
  }

  async #ofTask({ directory, path, task }: MountRequest, known: Folder | undefined): Promise<Folder> {
    const { spec } = findTaskOrContainer(this.#ctx.driver.peer, task);
    if (isInTestStack(spec))
      throw new TaskOrgError('refused', `${spec.name} is a test stack, and a live folder would outlive it`, {
        hint: `take files out with task-org compose -p ${spec.stack} cp`,
      });
    const { volume } = findVolume(spec, path);
    await this.check(directory, { task });
    if (known?.task === spec.name && known.path === path) return known;
    if (known?.volume !== undefined)
      throw new TaskOrgError('refused', `${directory} shows ${known.task}:${known.path} already`, {
        hint: 'choose another directory',
      });
    const access = known?.access ?? (await inspect(directory));
    if (known === undefined && (await readdir(directory)).length > 0)
      throw new TaskOrgError('already_exists', `${directory} is not empty`, {
        hint: 'task-org volume mount delivers its files',
      });
    const isBind = await this.#recordIfBind(spec, volume, directory);
    return { directory, task: spec.name, path, access, isBind, ...(spec.stack && { stack: spec.stack }) };
  }

  /** A folder that is mounted stays a mount. */
  async #ofBind(request: MountRequest, known: Folder | undefined): Promise<Folder> {
    const { mode: _mode, copiedAt: _copiedAt, ...target } = request;
    if (known !== undefined && isMount(known)) return { ...known, ...target };
    if (request.mode === 'synced' && process.getuid?.() !== 0)
      throw new TaskOrgError('refused', `${request.directory} cannot be synchronized without a peer that runs as root`);
    if (request.mode === 'synced' || known !== undefined) return { access: NO_ACCESS, ...request, ...known, ...target };
    await this.check(request.directory, { isBind: true });
    return { ...request, access: await inspect(request.directory) };
  }

  async #put(folder: Folder, known: Folder | undefined): Promise<void> {
    // The list is saved before the mount, so that a crash cannot leave a locked directory that is not listed.
    await this.#save([...this.#folders().filter((one) => one !== known), folder]);
    this.#start(folder);
    if (!isMount(folder)) return;
    await this.#expectMounted(folder.directory).catch(async (error: unknown) => {
      if (known !== undefined && isMount(known)) throw error;
      await this.#remove(folder, true);
      if (known !== undefined) await this.#put(known, undefined);
      throw error;
    });
  }

  /** Returns the directory to which the original has moved, unless it is wanted `inPlace`. */
  async unmount(directory: string, inPlace = false): Promise<string | undefined> {
    const keptIn = await this.#inTurn(async () => {
      await this.#followMoves();
      const folder = this.#entries.get(directory)?.folder;
      if (folder === undefined)
        throw new TaskOrgError('not_found', `${directory} is no live folder`, {
          hint: 'task-org volume mounts lists them',
        });
      if (isMount(folder) && (await this.#configure()).errors[directory] === undefined) expectInPlace(directory);
      return await this.#remove(folder, inPlace);
    });
    for (const error of await updateContainers([directory]).catch((cause: Error) => [cause.message]))
      this.#ctx.log.warn({ directory, error }, 'a container still has a live folder that was unmounted');
    return keptIn;
  }

  async removeOriginal(directory: string): Promise<void> {
    const [error] = await this.#inTurn(() =>
      this.#onOriginals('remove-originals', (one) => one.directory === directory),
    );
    if (error !== undefined) throw new TaskOrgError('runtime_failed', error);
  }

  /** Mounts all folders, reports the changes of their originals, and shows them to running containers. */
  settle(): Promise<void> {
    return this.#inTurn(async () => {
      await this.#followMoves();
      const mounted = this.#folders().filter(isMount);
      if (mounted.length > 0) await this.#configure();
      const devices = new Map(readMounts().map(({ point, device }) => [point, device]));
      const versionOf = ({ directory }: Folder): string => `${devices.get(directory)} ${directory}`;
      const inPlace = liveMounts();
      const directories = mounted.map(({ directory }) => directory).filter((one) => inPlace.includes(one));
      const ofContainers =
        directories.length === 0 ? [] : await updateContainers(directories).catch((cause: Error) => [cause.message]);
      const isNew = (one: Folder): boolean => directories.includes(one.directory) && !this.#settled.has(versionOf(one));
      const ofOriginals = await this.#onOriginals('settle-originals', isNew);
      if (ofOriginals.length === 0) this.#settled = new Set(mounted.map(versionOf));
      this.#errors = [...ofContainers, ...ofOriginals];
    });
  }

  async untilMounted(): Promise<void> {
    if (this.#folders().some(isMount)) await this.#configure();
  }

  /** What the last `settle` could not do. */
  errors(): readonly string[] {
    return this.#errors;
  }

  async #onOriginals(kind: 'settle-originals' | 'remove-originals', isChosen: (folder: Folder) => boolean) {
    const folders = this.#folders().filter((one) => one.volume !== undefined && isMount(one) && isChosen(one));
    if (folders.length === 0) return [];
    const { errors, originals } = await runTool({ kind, folders });
    for (const entry of this.#entries.values())
      entry.folder = { ...entry.folder, ...originals[entry.folder.directory] };
    await this.#save(this.#folders());
    return errors;
  }

  #followRenames(): void {
    const renamed = (folder: Folder): Folder | undefined => afterRename(this.#ctx.driver.peer.state(), folder);
    if (!this.#folders().some(renamed)) return;
    this.#inTurn(async () => {
      for (const known of this.#folders()) {
        const folder = renamed(known);
        if (folder === undefined) continue;
        if (!isMount(known)) await this.synced.moveBase(known, folder);
        await this.#put(folder, known);
      }
    }).catch((error: unknown) => this.#ctx.log.warn({ error: String(error) }, 'a folder has not followed its stack'));
  }

  /** A bind's mount moves with a directory above it, such as the project's folder. */
  async #followMoves(): Promise<void> {
    const mounts = readMounts().filter(({ type, root }) => type === LIVE_FOLDER_TYPE && root === '/');
    for (const folder of this.#folders().filter((one) => one.volume !== undefined && isMount(one))) {
      const places = mounts
        .filter(({ source }) => source === mountSourceOf(folder.directory))
        .map(({ point }) => point);
      const [directory] = places;
      if (directory === undefined || places.includes(folder.directory) || this.#entries.has(directory)) continue;
      this.#stop(folder.directory);
      await this.#put({ ...folder, directory }, undefined);
    }
  }

  /** Disconnects all folders. They stay mounted, and return errors until an agent connects them again. */
  stop(): void {
    this.#unsubscribe();
    for (const { folder, relay } of this.#entries.values()) {
      relay?.stop();
      void this.synced.stop(folder.directory);
    }
    this.#link?.close();
  }

  readonly #folders = (): Folder[] => [...this.#entries.values()].map(({ folder }) => folder);

  /** Records that a project's bind is live, so that `up` does not take the task's files in a copy of the project for new files. */
  async #recordIfBind(spec: TaskSpec, volume: string, directory: string): Promise<boolean> {
    const state = this.#ctx.driver.peer.state();
    const seed = (groupOwner(state, spec)?.spec ?? spec).volumes.find(({ name }) => name === volume)?.seed;
    if (seed === undefined || isAdoptedSeed(seed) || !mayBeBindOf(spec.stack ?? '', volume, directory)) return false;
    await commitAndApply(this.#api, 'the live folder', recordLive.create(metaOf(this.#api), { volume, seed }));
    return true;
  }

  async #save(folders: readonly Folder[]): Promise<void> {
    const file = join(this.#ctx.dataDir, FILES.list);
    await (folders.length === 0 ? rm(file, { force: true }) : writeWhole(file, Buffer.from(JSON.stringify(folders))));
    await keepBootUnit(this.#ctx.dataDir, folders.some(isMount)).catch((error: unknown) =>
      this.#ctx.log.warn({ error: String(error) }, 'the unit that mounts live folders at boot was not written'),
    );
  }

  #stop(directory: string): void {
    this.#entries.get(directory)?.relay?.stop();
    void this.synced.stop(directory);
    this.#entries.delete(directory);
  }

  async #remove(folder: Folder, inPlace: boolean): Promise<string | undefined> {
    if (!isMount(folder)) await this.synced.remove(folder);
    this.#stop(folder.directory);
    let keptIn: string | undefined;
    try {
      if (isMount(folder)) {
        await this.#configure();
        keptIn = release(folder, inPlace);
      }
    } catch (error) {
      this.#start(folder);
      throw error;
    }
    await this.#save(this.#folders());
    if (this.#folders().some(isMount)) return keptIn;
    this.#link?.close();
    this.#link = undefined;
    return keptIn;
  }

  #configure(): Promise<MountStatus> {
    // The calls of one turn, such as those of all folders at the start, share one message.
    this.#configuring ??= setImmediate().then(() => {
      this.#configuring = undefined;
      this.#link ??= linkToMountProcess(this.#ctx.dataDir, this.#ctx.log);
      this.#link.send({ folders: this.#folders().filter(isMount), agentPid: process.pid });
      return this.#link.applied();
    });
    return this.#configuring;
  }

  async #expectMounted(directory: string): Promise<void> {
    const error = (await this.#configure()).errors[directory];
    if (error !== undefined)
      throw new TaskOrgError('runtime_failed', `${directory}: ${error}`, { hint: 'choose another directory' });
  }

  #start(folder: Folder): void {
    this.#stop(folder.directory);
    if (!isMount(folder)) {
      this.#entries.set(folder.directory, { folder });
      return this.synced.start(folder);
    }
    const guard = new DeletionGuard(this.#api, folder, this.#sources);
    const relay = new Relay(folder, {
      ctx: this.#ctx,
      api: this.#api,
      expectMounted: () => this.#expectMounted(folder.directory),
      expectAllowed: () => this.#expectAllowed(folder),
      sources: this.#sources,
      beforeDeletion: (name) => guard.beforeDeletion(name),
    });
    this.#entries.set(folder.directory, { folder, relay });
  }

  /** A bind's folder needs no grant, because root has asked for it on this machine. */
  #expectAllowed({ task, directory, volume }: Folder): void {
    expectInPlace(directory);
    const spec = volume === undefined ? taskNamed(this.#ctx.driver.peer.state(), task)?.spec : undefined;
    if (spec && missingGrants(bindGrants({ source: directory }), this.#allowedTo(granteeOf(spec))).length > 0)
      throw new TaskOrgError('refused', `the allow-list no longer covers ${directory}`);
  }
}

/** Throws if a mounted folder is no longer at its path, which happens when a parent directory is renamed. */
function expectInPlace(directory: string): void {
  if (!liveMounts().includes(directory))
    throw new TaskOrgError('refused', `a directory above ${directory} was moved; move it back`);
}

async function inspect(directory: string): Promise<Folder['access']> {
  const found = await stat(directory).catch(ignoreEnoent);
  if (!found?.isDirectory() || (await realpath(directory)) !== directory)
    throw new TaskOrgError('invalid_input', `directory: ${directory} is not the real path of a directory`, {
      hint: 'create it, and name it without symbolic links',
    });
  // A directory that another peer has left below its mount has mode 0.
  return { uid: found.uid, gid: found.gid, mode: found.mode & 0o7777 || 0o755 };
}
