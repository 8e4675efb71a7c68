import { readdir, realpath, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { writeWhole } from '#adapters/data-dir/data-dir.ts';
import { liveMounts } from '#adapters/host/mounts.ts';
import { RELEASE } from '#adapters/host/own-release.ts';
import { groupOwner } from '#core/state/groups.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { allowAdvice, bindGrants, type Grantee, granteeOf, missingGrants } from '#model/host-access.ts';
import { overlaps } from '#model/host-paths.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isCopy } from '#model/task-copy.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { findTaskOrContainer } from '#services/api/find-task.ts';
import { HelperLink } from '#services/helper-link.ts';
import type { FeatureContext } from '#features/context.ts';
import { allowsTarget } from '#features/applications/host-access/service.ts';
import { CHOICES_VERSION, recordLive } from '#features/data/project-volumes/core.ts';
import { isAdoptedSeed, mayBeBindOf } from '#features/data/project-volumes/document.ts';
import { release } from '../fuse/mount-point.ts';
import {
  FILES,
  type Folder,
  type FolderView,
  MAX_FOLDERS,
  type MountConfig,
  type MountRequest,
  type MountStatus,
} from '../model.ts';
import { type ComposeFileOf, DeletionGuard } from './deletions.ts';
import { readFolders } from './list-file.ts';
import { Relay } from './relay.ts';
import { findVolume } from './source.ts';

const PROGRAM = new URL(
  import.meta.url.endsWith('.ts') ? '../fuse/mount-main.ts' : './folder-mounts.js',
  import.meta.url,
);

interface Entry {
  readonly folder: Folder;
  readonly relay: Relay;
}

/** Keeps each live folder of this machine mounted, and connected to the machine that runs its task. */
export class Folders {
  readonly #ctx: FeatureContext;
  readonly #api: ApiContext;
  readonly #fileOf: ComposeFileOf;
  readonly #entries = new Map<string, Entry>();
  #link: HelperLink<MountConfig, MountStatus> | undefined;
  readonly #inTurn = serialQueue();

  constructor(ctx: FeatureContext, api: ApiContext, fileOf: ComposeFileOf) {
    this.#fileOf = fileOf;
    this.#ctx = ctx;
    this.#api = api;
    for (const folder of readFolders(ctx.dataDir)) this.#start(folder);
  }

  list(): FolderView[] {
    return [...this.#entries.values()].map(({ folder: { access: _, ...folder }, relay: { problem } }) => ({
      ...folder,
      isConnected: problem === undefined,
      ...(problem && { problem }),
    }));
  }

  /** Throws unless this machine may mount a live folder at `directory` for that stack or task. */
  async check(directory: string, { stack, task }: { readonly stack?: string; readonly task?: string }): Promise<void> {
    const { peer } = this.#ctx.driver;
    const ofStack = stack === undefined ? undefined : ({ kind: 'stack', name: stack } as const);
    const grantee = task === undefined ? ofStack : granteeOf(findTaskOrContainer(peer, task).spec);
    const refusal = (problem: string, hint: string) => new TaskOrgError('refused', `${directory} ${problem}`, { hint });
    if (process.getuid?.() !== 0) throw refusal('cannot be mounted', 'a live folder needs a peer that runs as root');
    if (this.#entries.has(directory)) return;
    const other = [await realpath(this.#ctx.dataDir), ...this.#entries.keys()].find((one) => overlaps(one, directory));
    if (other !== undefined) throw refusal(`overlaps ${other}`, 'choose another directory');
    if (!(await allowsTarget({ source: directory }, this.#allowedTo(grantee))))
      throw refusal('is not allowed on this machine', allowAdvice(bindGrants({ source: directory }), grantee));
    if (this.#entries.size >= MAX_FOLDERS)
      throw refusal(`cannot be mounted: a machine has at most ${MAX_FOLDERS} live folders`, 'unmount one');
  }

  #allowedTo(grantee: Grantee | undefined): string[] {
    const { allowList } = this.#ctx;
    return [...allowList.entries(), ...allowList.entries(grantee)];
  }

  /** Mounts a live folder, or gives an existing live folder a new target. Throws already_exists if a new directory has files. */
  mount({ directory, path, task }: MountRequest): Promise<void> {
    return this.#inTurn(async () => {
      const { spec } = findTaskOrContainer(this.#ctx.driver.peer, task);
      if (isCopy(spec))
        throw new TaskOrgError('refused', `${spec.name} is a temporary copy, and a live folder would outlive it`, {
          hint: `take files out with task-org compose -p ${spec.stack} cp`,
        });
      const { volume } = findVolume(spec, path);
      await this.check(directory, { task });
      const known = this.#entries.get(directory)?.folder;
      if (known?.task === spec.name && known.path === path) return;
      const access = known?.access ?? (await inspectEmpty(directory));
      const isBind = await this.#recordIfBind(spec, volume, directory);
      const folder = { directory, task: spec.name, path, access, isBind, ...(spec.stack && { stack: spec.stack }) };
      // The list is saved before the mount, so that a crash cannot leave an immutable directory that is not listed.
      await this.#save([...this.#folders().filter((one) => one !== known), folder]);
      this.#start(folder);
      await this.#expectMounted(directory).catch(async (error: unknown) => {
        if (known === undefined) await this.#remove(folder);
        throw error;
      });
    });
  }

  unmount(directory: string): Promise<void> {
    return this.#inTurn(async () => {
      const folder = this.#entries.get(directory)?.folder;
      if (folder !== undefined && (await this.#configure()).errors[directory] === undefined) expectInPlace(directory);
      if (folder !== undefined) return await this.#remove(folder);
      throw new TaskOrgError('not_found', `${directory} is no live folder`, {
        hint: 'task-org volume mounts lists them',
      });
    });
  }

  /** Disconnects all folders. They stay mounted, and return errors until an agent connects them again. */
  stop(): void {
    for (const { relay } of this.#entries.values()) relay.stop();
    this.#link?.close();
  }

  readonly #folders = (): Folder[] => [...this.#entries.values()].map(({ folder }) => folder);

  /** Records that a project's bind is live, so that `up` does not take the task's files in a copy of the project for new files. */
  async #recordIfBind(spec: TaskSpec, volume: string, directory: string): Promise<boolean> {
    const state = this.#ctx.driver.peer.state();
    const seed = (groupOwner(state, spec)?.spec ?? spec).volumes.find(({ name }) => name === volume)?.seed;
    if (seed === undefined || isAdoptedSeed(seed) || !mayBeBindOf(spec.stack ?? '', volume, directory)) return false;
    if (clusterSupports(state, CHOICES_VERSION))
      await commitAndApply(this.#api, 'the live folder', recordLive.create(metaOf(this.#api), { volume, seed }));
    return true;
  }

  #save(folders: readonly Folder[]): Promise<void> {
    const file = join(this.#ctx.dataDir, FILES.list);
    return folders.length === 0 ? rm(file, { force: true }) : writeWhole(file, Buffer.from(JSON.stringify(folders)));
  }

  async #remove(folder: Folder): Promise<void> {
    this.#entries.get(folder.directory)?.relay.stop();
    this.#entries.delete(folder.directory);
    try {
      await this.#configure();
      release(folder);
    } catch (error) {
      this.#start(folder);
      throw error;
    }
    await this.#save(this.#folders());
    if (this.#entries.size > 0) return;
    this.#link?.close();
    this.#link = undefined;
  }

  #configure(): Promise<MountStatus> {
    const socketPath = join(this.#ctx.dataDir, FILES.control);
    this.#link ??= new HelperLink(
      { name: 'mount process', program: PROGRAM, release: RELEASE, socketPath },
      this.#ctx.log,
    );
    this.#link.send({ folders: this.#folders() });
    return this.#link.applied();
  }

  async #expectMounted(directory: string): Promise<void> {
    const error = (await this.#configure()).errors[directory];
    if (error !== undefined)
      throw new TaskOrgError('runtime_failed', `${directory}: ${error}`, { hint: 'choose another directory' });
  }

  #start(folder: Folder): void {
    const guard = new DeletionGuard(this.#api, folder, this.#fileOf);
    this.#entries.get(folder.directory)?.relay.stop();
    const relay = new Relay(folder, {
      ctx: this.#ctx,
      api: this.#api,
      // The entry must be listed before the mount process is configured.
      expectMounted: () => Promise.resolve().then(() => this.#expectMounted(folder.directory)),
      expectAllowed: () => this.#expectAllowed(folder),
      beforeDeletion: (node) => guard.beforeDeletion(node),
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

async function inspectEmpty(directory: string): Promise<Folder['access']> {
  const found = await stat(directory).catch(ignoreEnoent);
  if (!found?.isDirectory() || (await realpath(directory)) !== directory)
    throw new TaskOrgError('invalid_input', `directory: ${directory} is not the real path of a directory`, {
      hint: 'create it, and name it without symbolic links',
    });
  if ((await readdir(directory)).length > 0)
    throw new TaskOrgError('already_exists', `${directory} is not empty`, {
      hint: 'task-org volume mount delivers its files',
    });
  return { uid: found.uid, gid: found.gid, mode: found.mode & 0o7777 };
}
