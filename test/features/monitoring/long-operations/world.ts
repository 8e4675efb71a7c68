import { setImmediate as nextTurn } from 'node:timers';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { lastHolder, nextGeneration } from '#core/state/apply-slots.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { isClosedToClients } from '#core/state/closed-stacks.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { otherVersionWarnings } from '#features/applications/rolling-updates/core/restored-version.ts';
import { activeUpdates } from '#features/applications/stack-updates/model.ts';
import { carryOut } from '#features/applications/stack-updates/service/runner.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, monoMs, nodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { taskAt } from '#model/task-update.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { ApiContext } from '#services/api/context.ts';
import { admit, init, POLICY, rootOf, START, submit } from '#test/core/state/fixtures.ts';
import { pin } from '#test/features/applications/stack-updates/shop.ts';

// Three machines with the stack `shop`, in virtual time. The records, the controllers, the steps of an update and `replaceData` are the
// product's. Placement, containers and disks are modelled. The application's version 2 migrates its database, and cannot resume that.

export const TICK_MS = 250;
export const DATA = dataSetOf('db', 0);
const NODES = ['n1', 'n2', 'n3'];
const MIGRATION_MS = 2000;
const BACKUP_EVERY_MS = 60_000;
const CONTROLLERS = /^(stack-updates|rollout|data-replacements|adoptions|upgrade)/;
const CATALOG = createCatalog(FEATURE_CORES);

export interface Data {
  schema: 1 | 2 | 'half';
  rows: number[];
}

interface Replica {
  node: string;
  generation: { epoch: number; g: number };
  specVersion: number;
  version: number;
  startedAt: number;
  isHealthy: boolean;
  migratesUntil?: number | undefined;
  data?: Data;
}

let current: World;
/** Stands in for the timers of the code under test. */
export const sleep = (ms = 0): Promise<void> => current.sleep(ms);

export class World {
  readonly state = createState(CATALOG);
  readonly alive = new Set(NODES);
  readonly backups = new Map<string, Data>();
  readonly replicas = new Map<string, Replica>();
  /** The client's record, and those of its writes that were in no backup when their machine lost power. */
  readonly acknowledged: number[] = [];
  readonly excused = new Set<number>();
  readonly requestedBackups: string[] = [];
  now = 0;
  master = 'n1';
  /** What the registry has under the application's tag. Version 3 fails at the end of its migration. */
  offered = 1;
  /** What a machine finds when it compares the volumes of two images. */
  volumeProblem: string | undefined;
  /** The application's version 1 is reported as crashing. */
  isCrashing = false;
  #sleepers: { at: number; wake: () => void }[] = [];
  #controllers = this.#newControllers();
  #isWorking = false;
  #backedUpAt = 0;

  constructor() {
    current = this;
    this.run({ ...init, cluster: { ...(init as { cluster: object }).cluster, version: RECORDS_VERSION } });
    for (const node of NODES.slice(1)) this.run(admit(node));
    const common = { runtime: 'docker', stack: 'shop', networks: [{ name: 'shop_default', aliases: [] }] } as const;
    const volumes = [{ name: 'shop_rows', path: '/rows', readOnly: false }];
    const services = { db: { backup: POLICY, volumes, onPartition: 'stop' }, app: { dependsOn: [{ task: 'db' }] } };
    for (const [name, spec] of Object.entries(services))
      this.run(submit(name, { ...common, image: name, service: name, imagePins: [pin(1)], ...spec } as never));
  }

  run(draft: object, by = this.master) {
    const command = { by, ...draft, at: START + this.now } as Command;
    return apply(this.state, logIndex(this.state.applied + 1), command).result;
  }

  task = (name: string) => taskNamed(this.state, name);
  sleep = (ms: number) => new Promise<void>((wake) => this.#sleepers.push({ at: this.now + ms, wake }));
  newest = (): Data | undefined => this.backups.get(newestBackup(this.state.dataSets.get(DATA))?.root ?? '');

  /** A peer's API. After its machine has died, nothing that it waits for happens. */
  api(self: string): ApiContext {
    const unlessDead = async () => {
      await this.sleep(TICK_MS);
      if (!this.alive.has(self)) await new Promise(() => {});
    };
    const answer = (result: object = { ok: true }) => ({ ok: true, index: this.state.applied, copies: 2, result });
    const peer = {
      self,
      state: () => this.state,
      leader: () => this.master,
      facts: () => this.#view().facts,
      members: () => this.#view().members,
      clusterView: () => this.#view(),
    };
    return {
      self,
      driver: {
        peer,
        propose: (command: Command) => unlessDead().then(() => answer(this.run(command))),
        readCurrent: () => unlessDead().then(() => answer()),
      },
      clock: { mono: () => this.now, wall: () => START + this.now },
      random: { bytes: (length: number) => Buffer.alloc(length, String(this.state.applied).padEnd(3) + self) },
      log: { warn: () => {} },
      views: { dataWarnings: () => otherVersionWarnings(this.state, DATA) },
      images: { resolve: async (spec: TaskRecord['spec']) => this.#resolve(spec) },
      data: {
        saveStopped: async () => {},
        isFinal: async () => false,
        backUpNow: (set: string) => unlessDead().then(() => this.requestedBackups.push(set) && this.backUp()),
      },
    } as unknown as ApiContext;
  }

  store(data: Data, node: string) {
    const root = rootOf(`b${this.backups.size}`);
    this.backups.set(root, structuredClone(data));
    const parent = newestBackup(this.state.dataSets.get(DATA))?.root ?? null;
    const generation = this.replicas.get('db')?.generation ?? this.task('db')?.slots[0]?.generation;
    const sizes = { files: 1, sizeBytes: 10, newBytes: 10 };
    const sequence = 1000 + this.backups.size;
    return { root, generation, sequence, parent, at: START + this.now, source: node, holders: NODES, ...sizes };
  }

  backUp(): void {
    const { data, node } = this.replicas.get('db') ?? {};
    if (!data || !node) return;
    this.#backedUpAt = this.now;
    this.run({ type: 'backup.commit', taskId: 'db', slot: 0, set: DATA, backup: this.store(data, node) });
  }

  /** Cuts the master's power. */
  kill(): void {
    const node = this.master;
    const { node: holder, data } = this.replicas.get('db') ?? {};
    const saved = this.newest()?.rows ?? [];
    if (holder === node) for (const row of data?.rows ?? []) if (!saved.includes(row)) this.excused.add(row);
    this.alive.delete(node);
    for (const [name, replica] of this.replicas) if (replica.node === node) this.replicas.delete(name);
    this.master = [...this.alive][0] ?? '';
    this.#controllers = this.#newControllers();
    this.#isWorking = false;
  }

  /** Whether the application answers clients, and if so, whether it can read its data. */
  service(): 'down' | 'works' | 'mismatch' {
    const [app, data] = [this.replicas.get('app'), this.replicas.get('db')?.data];
    if (!app?.isHealthy || !data || isClosedToClients(this.state, { stack: 'shop' })) return 'down';
    return data.schema === Math.min(app.version, 2) ? 'works' : 'mismatch';
  }

  async tick(): Promise<void> {
    this.now += TICK_MS;
    const due = this.#sleepers.filter(({ at }) => at <= this.now);
    this.#sleepers = this.#sleepers.filter(({ at }) => at > this.now);
    for (const { wake } of due) wake();
    this.#followUpdate();
    await new Promise(nextTurn);
    for (const step of this.#controllers)
      for (const command of step(this.#view(), monoMs(this.now)).commands ?? []) this.run(command);
    for (const name of ['db', 'app']) this.#reconcile(name);
    for (const task of [...this.state.tasks.values()]) this.#place(task);
    this.#runApplication();
    if (this.now - this.#backedUpAt >= BACKUP_EVERY_MS) this.backUp();
    if (this.service() !== 'works') return;
    this.replicas.get('db')?.data?.rows.push(this.now);
    this.acknowledged.push(this.now);
  }

  #resolve(spec: TaskRecord['spec']) {
    return spec.name === 'app' ? { ...spec, imagePins: [pin(this.offered)] } : spec;
  }

  #newControllers() {
    const all = FEATURE_CORES.flatMap(({ controllers = [] }) => controllers).filter(({ name }) =>
      CONTROLLERS.test(name),
    );
    return all.map((one) => {
      const step = one.create();
      return ((ctx, now) => (one.isActive(ctx.state) ? step(ctx, now) : {})) as typeof step;
    });
  }

  #view(): ControllerContext {
    const replicasOn = (node: string) =>
      [...this.replicas].flatMap(([taskId, { node: on, isHealthy, ...replica }]) => {
        const health = isHealthy ? 'healthy' : 'starting';
        const crash = this.isCrashing && taskId === 'app' && replica.version === 1 && { state: 'backoff', restarts: 5 };
        return on === node
          ? { ...replica, taskId, slot: 0, state: 'running', health, restarts: 0, error: '', ...crash }
          : [];
      });
    const isAlive = (node: string) => this.alive.has(node);
    return {
      state: this.state,
      self: nodeId(this.master),
      wall: START + this.now,
      facts: new Map([...this.alive].map((node) => [node, { arch: 'x64', copies: replicasOn(node) }])),
      members: new Map(NODES.map((node) => [node, { status: isAlive(node) ? 'alive' : 'dead' }])),
      isAlive,
      condition: (node: string) => ({ kind: isAlive(node) ? 'ok' : 'lost' }),
    } as unknown as ControllerContext;
  }

  /** As the master's service does. */
  #followUpdate(): void {
    const update = activeUpdates.get(this.state, 'shop');
    const isDue =
      update?.state === 'starting' ? update.applied?.newBackup === 'due' : /^(prep|rev)/.test(update?.state ?? '');
    if (this.#isWorking || !update || !isDue) return;
    this.#isWorking = true;
    const [master, signal] = [this.master, new AbortController().signal];
    const images = { pull: async () => ({ warnings: [] }), bring: async () => {} } as never;
    const work = {
      api: this.api(master),
      images,
      checkVolumes: async () => this.volumeProblem,
      changedFiles: async () => undefined,
      tryUpdate: () => Promise.reject(new Error('no trial was requested')),
      now: () => ({ wall: START + this.now, credibleAgeMs: Infinity }),
      stack: 'shop',
      update,
      signal,
    };
    void carryOut(work)
      .catch(() => {})
      .then(() => (this.#isWorking &&= this.master !== master));
  }

  #reconcile(name: string): void {
    const [record, replica] = [this.task(name), this.replicas.get(name)];
    const slot = record?.slots[0];
    const task = record && taskAt(record, 0);
    const node = slot?.state.kind === 'assigned' && this.alive.has(slot.state.node) ? slot.state.node : undefined;
    if (replica) {
      if (node && replica.generation.g === slot?.generation.g && replica.specVersion === task?.specVersion) return;
      if (name === 'db') this.backUp();
      this.replicas.delete(name);
    } else if (node && slot && task) {
      const data = name === 'db' && { data: structuredClone(this.newest() ?? { schema: 1 as const, rows: [] }) };
      const [{ generation }, { specVersion, spec }] = [slot, task];
      const version = spec.imagePins?.[0]?.builtAt ?? 0;
      this.replicas.set(name, {
        node,
        generation,
        specVersion,
        version,
        startedAt: this.now,
        isHealthy: false,
        ...data,
      });
    }
  }

  #place(task: TaskRecord): void {
    const [slot] = task.slots;
    if (!slot || task.desired === 'stopped') return;
    const { state, generation } = slot;
    const about = { taskId: task.id, slot: 0, evidence: [] };
    const peerOf = (node: string) => this.state.peers.get(nodeId(node));
    const takesTasks = (node: string) =>
      this.alive.has(node) && peerOf(node)?.availability === 'active' && peerOf(node)?.maintenance !== 'shutdown';
    if (state.kind === 'assigned') {
      const kind = !this.alive.has(state.node) ? 'lost' : !takesTasks(state.node) ? 'drain' : state.move && 'operator';
      if (kind) this.run({ type: 'slot.close', ...about, generation, reason: kind, cause: { kind } });
    } else if ('exitCode' in state === false && !this.replicas.has(task.spec.name)) {
      const wanted = (state.kind === 'closed' && state.move?.to) || lastHolder(task, slot) || '';
      const node = [wanted, ...NODES].find(takesTasks);
      this.run({ type: 'slot.assign', ...about, generation: nextGeneration(this.state, slot), node, reason: 'fits' });
    }
  }

  /** As in many applications, the health check does not look at the data again once it has passed. */
  #runApplication(): void {
    const [db, app] = [this.replicas.get('db'), this.replicas.get('app')];
    if (db) db.isHealthy = this.now - db.startedAt >= 2 * TICK_MS;
    const data = db?.isHealthy ? db.data : undefined;
    if (!app || app.isHealthy || !data) return;
    if (app.migratesUntil === undefined && app.version > 1 && data.schema === 1) {
      data.schema = 'half';
      app.migratesUntil = this.now + MIGRATION_MS;
    } else if (app.migratesUntil === undefined) app.isHealthy = app.version === 1 || data.schema === 2;
    else if (this.now >= app.migratesUntil && app.version === 2) {
      if (data.schema === 'half') data.schema = 2;
      app.isHealthy = true;
    }
  }
}
