import { createReadStream } from 'node:fs';
import { dirname, join } from 'node:path';
import { type Static, Type } from 'typebox';
import { readJson, writeWhole } from '#adapters/data-dir/data-dir.ts';
import { readMounts } from '#adapters/host/mounts.ts';
import { WorkerLink } from '#adapters/worker/worker-link.ts';
import { whyNotRunnable } from '#core/state/adoptions.ts';
import { renamedStacks } from '#core/state/renamed-stacks.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { checker } from '#model/record-schemas.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { readTar } from '#services/archive/tar-reader.ts';
import { mayHangAt } from '#features/applications/host-access/client.ts';
import type { MountContext } from '../context.ts';
import { bindHomes, copiedBinds, presentSeed, readersOf, recordEdit, recordHomes } from '../core/edits.ts';
import { hasChangedSince, inodeOf } from '../host-files.ts';
import { DIRECTORY } from '../manifest.ts';
import { digest, hasDigest, withDigest } from '../names.ts';
import { previewDelivery } from '../preview.ts';
import { withinLimits } from '../routes.ts';
import { checksumsOf, seedManifest } from '../seed-files.ts';
import { baseOf, storeSeed } from '../seed-upload.ts';
import { newestOf } from '../stored-volumes.ts';
import { BindFollower, type EditPlan } from './follower.ts';
import type { folderReader, Scan } from './reader.ts';
import { type DeployedBind, HOMES_FILE } from './schemas.ts';

// The folders of this machine whose edits the peer delivers. Their paths are in a local file, so only its own user can name one.

/** The reader keeps its checksums for this long after an edit. */
const READER_IDLE_MS = 120_000;

const LocalBind = Type.Object({ project: Type.String(), volume: Type.String(), path: Type.String() });
export type LocalBind = Static<typeof LocalBind>;
const checkFile = checker(Type.Object({ version: Type.Literal(1), binds: Type.Array(LocalBind) }));

export class HomeFolders {
  readonly #ctx: MountContext;
  readonly #api: ApiContext;
  readonly #dataDir: string;
  readonly #closing = new AbortController();
  readonly #reader = new WorkerLink<typeof folderReader>({ role: 'binds', options: {} }, undefined, READER_IDLE_MS);
  readonly #inTurn = serialQueue();
  /** These three are by volume. */
  readonly #binds = new Map<string, LocalBind>();
  readonly #followers = new Map<string, BindFollower>();
  /** The folders that an earlier release adopted, once they were compared. */
  readonly #adopted = new Map<string, LocalBind & { isEdited?: boolean }>();

  constructor(ctx: MountContext, api: ApiContext, dataDir: string) {
    this.#ctx = ctx;
    this.#api = api;
    this.#dataDir = dataDir;
  }

  async load(): Promise<void> {
    const stored = checkFile(await readJson(join(this.#dataDir, HOMES_FILE)));
    for (const bind of stored.ok ? stored.value.binds : []) this.#binds.set(bind.volume, bind);
    this.reconcile();
  }

  /** Why the peer cannot watch what a client has found at this path. A forwarded socket may lead to another machine. */
  async whyUnwatchable({ path, inode }: NonNullable<DeployedBind['source']>): Promise<string | undefined> {
    const obstacle = this.#obstacle(path);
    if (obstacle !== undefined) return obstacle;
    const found = (await inodeOf(path)) ?? (await inodeOf(dirname(path)));
    return found === inode ? undefined : 'the peer sees other files at that path';
  }

  /** Stores the paths, and then calls `record`, which makes them the binds' homes. */
  register(binds: readonly LocalBind[], record: () => Promise<void>): Promise<void> {
    return this.#inTurn(async () => {
      if (binds.some(({ volume, path }) => this.#binds.get(volume)?.path !== path)) {
        const kept = [...this.#binds.values()].filter((one) => this.#isHome(one));
        this.#binds.clear();
        for (const bind of [...kept, ...binds]) this.#binds.set(bind.volume, bind);
        await this.#save();
      }
      await record();
      this.reconcile();
      // The folder may have changed since the client read it.
      for (const { volume } of binds) this.#followers.get(volume)?.noteChange();
    });
  }

  folderOf(path: string) {
    return { node: this.#ctx.peer.self, id: digest(path, 32) };
  }

  /** Makes a folder that was adopted before homes existed the home of its bind, if it still has the deployed files. */
  async pickUp(bind: LocalBind): Promise<void> {
    const { volume, path } = bind;
    const state = this.#ctx.peer.state();
    const [reader] = readersOf(state, volume);
    if (reader === undefined || bindHomes.get(state, volume) || this.#adopted.has(volume) || this.#obstacle(path))
      return;
    this.#adopted.set(volume, bind);
    const scan = await this.#scan(path).catch(() => undefined);
    if (bindHomes.get(this.#ctx.peer.state(), volume) !== undefined) return;
    if (scan !== undefined && hasDigest(reader.seed, scan.digest)) {
      const home = { folder: this.folderOf(path), deployed: reader.seed, seen: reader.seed };
      const command = recordHomes.create(metaOf(this.#api), { binds: [{ volume, home }], isFirst: true });
      // After a failure, the next call tries again.
      const registered = this.register([bind], () => commitAndApply(this.#api, path, command));
      return await registered.finally(() => this.#adopted.delete(volume));
    }
    const uploadedAt = newestOf(this.#ctx, reader.seed)?.at ?? 0;
    const isEdited = scan !== undefined && (await hasChangedSince(Buffer.from(path), uploadedAt).catch(() => false));
    this.#adopted.set(volume, { ...bind, isEdited });
  }

  /** Follows the folders that are the home of a bind that services read. Call this whenever the records change. */
  reconcile(): void {
    const state = this.#ctx.peer.state();
    this.#followRenames();
    const read = new Set(state.tasks.values().flatMap(({ spec }) => (spec.oneOff ? [] : copiedBinds(spec).keys())));
    const isFollowed = (bind: LocalBind): boolean =>
      read.has(bind.volume) && this.#isHome(bind) && whyNotRunnable(state, bind.project) === undefined;
    for (const volume of this.#adopted.keys())
      if (bindHomes.get(state, volume) !== undefined || !read.has(volume)) this.#adopted.delete(volume);
    for (const [volume, follower] of this.#followers) {
      const bind = this.#binds.get(volume);
      if (bind?.path === follower.path && isFollowed(bind)) continue;
      follower.close();
      this.#followers.delete(volume);
    }
    for (const bind of this.#closing.signal.aborted ? [] : this.#binds.values()) {
      if (!this.#followers.has(bind.volume) && isFollowed(bind)) this.#followers.set(bind.volume, this.#follow(bind));
    }
  }

  /** Delivers the pending edits of these binds, and returns their problems. */
  async flush(volumes: readonly string[]): Promise<string[]> {
    await Promise.all(volumes.map((volume) => this.#followers.get(volume)?.flush()));
    return this.problems(volumes);
  }

  problems(volumes: Iterable<string> = new Set([...this.#followers.keys(), ...this.#adopted.keys()])): string[] {
    return [...volumes].flatMap((volume) => {
      const adopted = this.#adopted.get(volume);
      const bind = adopted ?? this.#binds.get(volume);
      const reason = adopted?.isEdited
        ? 'it was edited under an earlier release'
        : this.#followers.get(volume)?.problem;
      return bind === undefined || reason === undefined
        ? []
        : `the edit of ${bind.path} is not delivered to ${bind.project}: ${reason}`;
    });
  }

  async close(): Promise<void> {
    this.#closing.abort();
    for (const follower of this.#followers.values()) follower.close();
    await this.#reader.close();
  }

  async #save(): Promise<void> {
    const text = JSON.stringify({ version: 1, binds: [...this.#binds.values()] });
    await writeWhole(join(this.#dataDir, HOMES_FILE), Buffer.from(text));
  }

  #followRenames(): void {
    for (const bind of [...this.#binds.values()]) {
      const renamed = renamedStacks.get(this.#ctx.peer.state(), bind.project);
      const volume = renamed?.volumes[bind.volume];
      if (renamed === undefined || volume === undefined) continue;
      this.#binds.delete(bind.volume);
      this.#binds.set(volume, { ...bind, project: renamed.to, volume });
      this.#inTurn(() => this.#save()).catch((error: unknown) =>
        this.#ctx.log.warn({ error: String(error) }, 'the folders of a renamed stack were not saved'),
      );
    }
  }

  #isHome({ volume, path }: LocalBind): boolean {
    const { folder } = bindHomes.get(this.#ctx.peer.state(), volume) ?? {};
    return folder?.node === this.#ctx.peer.self && folder.id === this.folderOf(path).id;
  }

  /** A share sends no events for the edits of other machines, and a system call on it may hang. */
  #obstacle(path: string): string | undefined {
    if (isWithin(this.#dataDir, path)) return "the peer's data directory is in it";
    const mounts = readMounts();
    const points = mounts.flatMap(({ point }) => (isWithin(point, path) ? point : []));
    const remote = [path, ...points].find((one) => mayHangAt(one, mounts));
    return remote && `${remote} is on a network or FUSE file system`;
  }

  async #scan(path: string): Promise<Scan> {
    return await this.#reader.call('scan', path, this.#closing.signal);
  }

  #follow(bind: LocalBind): BindFollower {
    return new BindFollower(bind.path, {
      clock: this.#ctx.clock,
      obstacle: () => this.#obstacle(bind.path),
      scan: () => this.#scan(bind.path),
      plan: (scan) => this.#plan(bind, scan),
    });
  }

  async #plan(bind: LocalBind, scan: Scan): Promise<EditPlan> {
    const { signal } = this.#closing;
    const state = this.#ctx.peer.state();
    const home = bindHomes.get(state, bind.volume);
    const [reader] = readersOf(state, bind.volume);
    if (home === undefined || reader === undefined || hasDigest(home.seen, scan.digest)) return { kind: 'unchanged' };
    const present = await seedManifest(this.#ctx, presentSeed(state, reader.seed), signal);
    const [, root] = scan.files[0] ?? [];
    if (present !== undefined && (present.get('')?.content === DIRECTORY) !== (root?.content === DIRECTORY))
      return { kind: 'withheld', reason: 'a file and a directory cannot replace each other in a running container' };
    const seed = withDigest(home.seen, scan.digest);
    const request = { seed, writable: false, choice: 'merge' as const, files: scan.files };
    const { change } = await previewDelivery(this.#ctx, this.#api, bind, request, signal);
    if (change?.withheld) return { kind: 'withheld', reason: 'it would delete files that may be data' };
    const deletes = change?.deleted.count ?? 0;
    return { kind: 'edit', deletes, deliver: () => this.#deliver(bind, seed, deletes) };
  }

  /** The folder is read again, and may have changed since it was `planned`. */
  async #deliver(bind: LocalBind, planned: string, deleted: number): Promise<void> {
    const { volume, path } = bind;
    const { signal } = this.#closing;
    const base = baseOf(this.#ctx, planned);
    const files = base && (await checksumsOf(this.#ctx, base, signal));
    const known = new Set(files?.values().map(({ content }) => content));
    await this.#ctx.blobs.inScratch([], async (_parts, dir) => {
      const archive = join(dir, 'edit.tar');
      const packed = await this.#reader.call('pack', { path, known, to: archive }, signal);
      const seed = withDigest(planned, packed.digest);
      const plan = seed === planned ? undefined : await this.#plan(bind, packed);
      if (plan !== undefined && (plan.kind !== 'edit' || plan.deletes > deleted))
        throw new TaskOrgError('busy', 'it keeps changing', { retryable: true });
      await storeSeed(this.#ctx, seed, withinLimits(readTar(createReadStream(archive)), seed), true, signal);
      const edit = recordEdit.create(metaOf(this.#api), { volume, folder: this.folderOf(path), seed, deleted });
      await commitAndApply(this.#api, 'recording it', edit);
      this.#ctx.log.info({ path, seed }, 'delivered an edit of a bind');
    });
  }
}
