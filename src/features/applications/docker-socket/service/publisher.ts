import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { RELEASE } from '#adapters/host/own-release.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { isOneShot } from '#core/state/restarts.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { TaskOrgError } from '#model/errors.ts';
import { taskId } from '#model/ids.ts';
import { networksOf } from '#model/task-network.ts';
import { viewPaths } from '#model/task-socket-view.ts';
import { isService } from '#model/task-stack.ts';
import { hasEnded } from '#model/records.ts';
import { ClusterChanges, hasCaughtUp } from '#services/cluster-changes.ts';
import { commit } from '#services/commit.ts';
import { HelperLink } from '#services/helper-link.ts';
import type { FeatureContext } from '#features/context.ts';
import { type Listing, listContainers, namedByHostname, networkOwner } from '../core/containers.ts';
import { type Reader, VIEW_DIRECTORY, type ViewConfig, type ViewStatus } from '../model.ts';
import { MetadataCache } from './metadata.ts';
import { loadMounts, type Mount, saveMounts, socketName } from './readers.ts';

const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? '../server/main.ts' : './view-server.js', import.meta.url);
const POLL_MS = 50;
const UPKEEP_MS = 1000;
/** How long an adopted server keeps its old list while a restarted agent learns the cluster again. */
const CATCH_UP_MS = 10_000;
/** A socket is closed once its replica has been away from this machine for this long. */
const UNUSED_MS = 30_000;
const RESTART_INTERVAL_MS = 60_000;
const MAX_PROBLEMS = 4;

type Link = HelperLink<ViewConfig, ViewStatus>;

interface LiveMount extends Mount {
  seenAt: number;
}

/** Keeps the view server in step with the cluster, for as long as this machine has a reader. */
export class Publisher {
  problems: readonly string[] = [];
  readonly #ctx: FeatureContext;
  readonly #directory: string;
  readonly #controlPath: string;
  readonly #changes = new ClusterChanges();
  readonly #metadata: MetadataCache;
  readonly #restartedAt = new Map<string, number>();
  #mounts: readonly LiveMount[] = [];
  #link: Link | undefined;
  #status: ViewStatus | undefined;
  #isServerOlder = false;
  #listing: Listing | undefined;
  #sent = '';
  #catchUpUntil = 0;
  #timers: NodeJS.Timeout[] = [];
  readonly #exclusively = serialQueue();

  private constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
    this.#directory = join(ctx.dataDir, VIEW_DIRECTORY);
    this.#controlPath = join(ctx.dataDir, 'view.sock');
    this.#metadata = new MetadataCache(ctx, () => this.#changes.invalidate());
  }

  static async open(ctx: FeatureContext): Promise<Publisher> {
    const publisher = new Publisher(ctx);
    const mounts = await loadMounts(publisher.#directory);
    publisher.#mounts = mounts.map((mount) => ({ ...mount, seenAt: ctx.clock.mono() }));
    if (mounts.length === 0) return publisher;
    // Polling starts only afterwards: it would send an empty list, and open a second connection.
    const link = publisher.#newLink();
    if (await link.connect()) publisher.#catchUpUntil = ctx.clock.mono() + CATCH_UP_MS;
    publisher.#activate(link);
    return publisher;
  }

  /** Returns the path of the replica's socket, once that answers with the current list. */
  socketFor({ taskId: id, slot }: DesiredReplica): Promise<string> {
    const setMount = (instance: string): Promise<void> =>
      this.#save([
        ...this.#mounts.filter((one) => one.taskId !== id || one.slot !== slot),
        { taskId: id, slot, instance, seenAt: this.#ctx.clock.mono() },
      ]);
    return this.#exclusively(async () => {
      await setMount(this.#status?.instance ?? '');
      const link = this.#link ?? this.#activate(this.#newLink());
      this.#read();
      await this.#metadata.settled();
      // The old list is kept only for the sake of other readers.
      if (this.#mounts.length === 1) this.#catchUpUntil = 0;
      while (this.#ctx.clock.mono() < this.#catchUpUntil) await delay(POLL_MS);
      this.#sent = '';
      this.#publish();
      const { instance, errors } = await link.applied();
      const error = errors[socketName(id)];
      if (error !== undefined)
        throw new TaskOrgError('runtime_failed', `cannot open the socket of the view: ${error}`, { retryable: true });
      if (this.#mounts.at(-1)?.instance !== instance) await setMount(instance);
      return join(this.#directory, socketName(id));
    });
  }

  /** The server keeps running. */
  stop(): void {
    for (const timer of this.#timers) clearInterval(timer);
    this.#link?.close();
    this.#link = undefined;
    this.#status = undefined;
    this.#sent = '';
  }

  #newLink(): Link {
    const helper = { name: 'view server', program: PROGRAM, release: RELEASE, socketPath: this.#controlPath };
    return new HelperLink(helper, this.#ctx.log, (status) => {
      this.#status = status;
      const isOlder = status.findsHostnames !== true;
      if (isOlder !== this.#isServerOlder) this.#changes.invalidate();
      this.#isServerOlder = isOlder;
    });
  }

  #activate(link: Link): Link {
    const { driver, log } = this.#ctx;
    const poll = (): void => {
      if (this.#catchUpUntil > 0 || this.#changes.hasChanged(driver.peer)) this.#publish();
    };
    let isBusy = false;
    const upkeep = (): void => {
      if (isBusy) return;
      isBusy = true;
      void this.#exclusively(() => this.#upkeep())
        .catch((error: unknown) => log.warn({ error: String(error) }, 'upkeep of the socket view failed'))
        .finally(() => (isBusy = false));
    };
    this.#timers = [setInterval(poll, POLL_MS).unref(), setInterval(upkeep, UPKEEP_MS).unref()];
    this.#link = link;
    return link;
  }

  async #save(mounts: readonly LiveMount[]): Promise<void> {
    await saveMounts(
      this.#directory,
      mounts.map(({ seenAt: _, ...mount }) => mount),
    );
    this.#mounts = mounts;
  }

  #read(): ViewConfig {
    const { peer } = this.#ctx.driver;
    const state = peer.state();
    const readers = [...new Set(this.#mounts.map((mount) => mount.taskId))].sort().map((id): Reader => {
      const spec = state.tasks.get(taskId(id))?.spec;
      const networks = spec ? networksOf(networkOwner(state, spec)) : [];
      return { socket: socketName(id), taskId: id, networks: networks.map(({ name }) => name) };
    });
    this.#listing = listContainers({
      state,
      facts: peer.facts(),
      members: peer.members(),
      self: peer.self,
      readers,
      metadata: this.#metadata.known,
      previous: this.#listing,
    });
    this.#fetchMetadata();
    const listed = this.#listing.containers;
    const containers = this.#isServerOlder ? namedByHostname(listed, readers) : listed;
    return { machine: this.#ctx.name, readers, containers };
  }

  #fetchMetadata(): void {
    const { tasks } = this.#ctx.driver.peer.state();
    this.#metadata.sync(this.#listing?.sources ?? new Map(), (key) => {
      const [id = '', version] = key.split('/');
      return tasks.get(taskId(id))?.specVersion === Number(version);
    });
  }

  #publish(): void {
    const config = this.#read();
    if (this.#ctx.clock.mono() < this.#catchUpUntil) {
      const isKnown = (key: string): boolean => this.#metadata.known.has(key);
      if (!hasCaughtUp(this.#ctx.driver.peer) || ![...(this.#listing?.sources.keys() ?? [])].every(isKnown)) return;
    }
    this.#catchUpUntil = 0;
    const text = JSON.stringify(config);
    if (text !== this.#sent) this.#link?.send(config);
    this.#sent = text;
  }

  async #upkeep(): Promise<void> {
    if (this.#link === undefined) return;
    const { driver, clock } = this.#ctx;
    const { peer } = driver;
    this.#fetchMetadata();
    const stale = new Set<string>();
    for (const mount of this.#mounts) {
      const task = peer.state().tasks.get(taskId(mount.taskId));
      const slot = task?.slots[mount.slot]?.state;
      const facts = (peer.facts().get(peer.self)?.copies ?? []).filter(
        (one) => one.taskId === mount.taskId && one.slot === mount.slot,
      );
      const isHere = facts.some(({ state }) => state !== 'finished' && state !== 'failed' && state !== 'stopped');
      if (isHere || (slot?.kind === 'assigned' && slot.node === peer.self)) mount.seenAt = clock.mono();
      const isRunning = facts.some(({ state }) => state === 'running');
      if (isRunning && this.#status !== undefined && this.#status.instance !== mount.instance) stale.add(mount.taskId);
    }
    await this.#closeUnused();
    await this.#restart(stale);
  }

  async #closeUnused(): Promise<void> {
    const isUsed = ({ seenAt }: LiveMount): boolean => this.#ctx.clock.mono() - seenAt < UNUSED_MS;
    if (this.#mounts.every(isUsed)) return;
    await this.#save(this.#mounts.filter(isUsed));
    this.#changes.invalidate();
    if (this.#mounts.length > 0) return;
    this.stop();
    // The server exits when its socket is gone.
    await rm(this.#controlPath, { force: true });
  }

  /** A container keeps the socket file that it was started with, and no new server can listen on that one. */
  async #restart(ids: ReadonlySet<string>): Promise<void> {
    const { driver, clock, log } = this.#ctx;
    const tasks = [...ids]
      .flatMap((id) => driver.peer.state().tasks.get(taskId(id)) ?? [])
      .filter((task) => task.desired === 'running' && !hasEnded(task) && viewPaths(task.spec).length > 0);
    const problems = tasks
      .slice(0, MAX_PROBLEMS)
      .map(({ spec: { name } }) => `${name} has lost its view of the cluster; it needs task-org restart ${name}`);
    if (problems.join() !== this.problems.join()) {
      this.problems = problems;
      this.#ctx.onHostChanged();
    }
    for (const [id, at] of this.#restartedAt) if (clock.mono() - at > RESTART_INTERVAL_MS) this.#restartedAt.delete(id);
    for (const task of tasks) {
      const { id, spec } = task;
      const runsOnce = isService(spec) ? isOneShot(driver.peer.state(), task) : spec.restart.policy === 'no';
      if (runsOnce || this.#restartedAt.has(id) || driver.peer.leader() === null) continue;
      this.#restartedAt.set(id, clock.mono());
      log.warn({ task: spec.name }, 'the view server was replaced; restarting a task that had its socket');
      const order = { by: driver.peer.self, at: clock.wall(), taskId: id, desired: 'running', restart: true } as const;
      await commit(driver, `restart ${spec.name}`, { type: 'task.desire', ...order, keepFiles: true });
    }
  }
}
