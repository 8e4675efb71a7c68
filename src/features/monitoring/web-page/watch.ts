import type { Writable } from 'node:stream';
import type { ApiContext } from '#services/api/context.ts';
import type { NodeView, TaskView } from '#services/api/schemas.ts';
import type { LastLooks } from '#services/api/task-data.ts';
import { look, nodeName, viewEvent, viewNode, viewTask, type WaitingTasks } from '#services/api/views.ts';
import { type ConsensusView, viewConsensus } from '#services/api/views-consensus.ts';
import type { FeatureViews, ProblemFields } from '#services/api/feature-views.ts';
import { mergeEvents, type PageEvent } from './event-order.ts';
import type { Failover } from './failover.ts';
import type { MemberHistory } from './member-history.ts';

const MAX_WATCHERS = 64;
const MAX_BACKLOG_BYTES = 16 * 1024 * 1024;
const HEARTBEAT_MS = 2000;
const MIN_PAUSE_MS = 50;
/** The pause after an update is this many times its cost, which bounds the share of the event loop. */
const PAUSE_FACTOR = 5;
const RECENT_EVENTS = 30;

/** One line of `GET /v1/watch`. The first has every task, later ones those that changed. */
export interface WatchUpdate extends ConsensusView, ProblemFields {
  readonly now: number;
  readonly self: string;
  readonly applied: number;
  readonly nodes: readonly NodeView[];
  readonly tasks: readonly TaskView[];
  readonly removed: readonly string[];
  readonly events: readonly PageEvent[];
  readonly failover: Failover | null;
  /** False until the other machines have been asked about the tasks' data, and while asking fails. */
  readonly hasReports: boolean;
}

type Redact = (update: WatchUpdate) => WatchUpdate;

/** Computes each update once for all watchers, and nothing while there are none. */
export class ClusterWatch {
  readonly #api: ApiContext;
  readonly #history: MemberHistory;
  /** `isCurrent`: it has had its first update. */
  readonly #watchers = new Map<Writable, { isCurrent: boolean; readonly redact: Redact | undefined }>();
  #sent = new Map<string, string>();
  #waiting: WaitingTasks = new Map();
  #backups: LastLooks = new Map();
  #views: FeatureViews;
  #heartbeat: NodeJS.Timeout | undefined;
  #scheduled: NodeJS.Timeout | undefined;
  #nextAt = 0;
  #isAsking = false;
  #hasReports = false;

  constructor(api: ApiContext, history: MemberHistory) {
    this.#api = api;
    this.#history = history;
    this.#views = api.views;
  }

  get isFull(): boolean {
    return this.#watchers.size >= MAX_WATCHERS;
  }

  add(watcher: Writable, redact?: Redact): void {
    if (this.#watchers.size === 0) this.#hasReports = false;
    this.#watchers.set(watcher, { isCurrent: false, redact });
    this.#heartbeat ??= setInterval(() => void this.#refresh(), HEARTBEAT_MS).unref();
    watcher.once('close', () => {
      this.#watchers.delete(watcher);
      if (this.#watchers.size > 0) return;
      clearInterval(this.#heartbeat);
      this.#heartbeat = undefined;
      this.#sent.clear();
    });
    void this.#refresh().then(() => this.changed());
  }

  changed(): void {
    if (this.#watchers.size === 0) return;
    this.#scheduled ??= setTimeout(
      () => {
        this.#scheduled = undefined;
        const started = performance.now();
        try {
          this.#send();
        } catch (error) {
          for (const watcher of this.#watchers.keys()) watcher.destroy(error as Error);
        }
        this.#nextAt = performance.now() + Math.max(MIN_PAUSE_MS, PAUSE_FACTOR * (performance.now() - started));
      },
      Math.max(0, this.#nextAt - performance.now()),
    ).unref();
  }

  /** Updates never wait for other peers, since one of them may have just died. */
  async #refresh(): Promise<void> {
    this.changed();
    if (this.#isAsking) return;
    this.#isAsking = true;
    const [waiting, backups, views] = await Promise.allSettled([
      this.#api.waiting(null),
      this.#api.data.looks(),
      this.#api.views.ask(),
    ]);
    this.#isAsking = false;
    this.#hasReports = [waiting, backups, views].every(({ status }) => status === 'fulfilled');
    if (waiting.status === 'fulfilled') this.#waiting = waiting.value;
    if (backups.status === 'fulfilled') this.#backups = backups.value;
    if (views.status === 'fulfilled') this.#views = views.value;
  }

  #send(): void {
    const {
      driver: { peer },
      clock,
    } = this.#api;
    const state = peer.state();
    const views = this.#views;
    const context = { ...look(peer, this.#waiting, this.#backups, views), taskFields: views.taskFields() };
    const tasks = [...state.tasks.values()].map((record) => viewTask(context, record));
    const before = this.#sent;
    this.#sent = new Map(tasks.map((task) => [task.id, JSON.stringify(task)]));
    const failover = this.#history.lastFailover();
    const events = [...state.events].slice(-RECENT_EVENTS).map((event) => viewEvent(peer, event));
    const update: WatchUpdate = {
      now: clock.wall(),
      self: nodeName(peer, peer.self),
      applied: state.applied,
      ...viewConsensus(peer),
      hasReports: this.#hasReports,
      nodes: [...state.peers.keys()].map((id) => viewNode(peer, id, clock.mono())),
      tasks: tasks.filter(({ id }) => before.get(id) !== this.#sent.get(id)),
      removed: [...before.keys()].filter((id) => !this.#sent.has(id)),
      events: mergeEvents(events, this.#history.events),
      failover,
      ...views.problemFields(),
    };
    const lines = new Map<Redact | undefined, string>();
    for (const [watcher, reader] of this.#watchers) {
      const { isCurrent, redact } = reader;
      const lineOf = (one: WatchUpdate): string => `${JSON.stringify(redact?.(one) ?? one)}\n`;
      if (!lines.has(redact)) lines.set(redact, lineOf(update));
      if (watcher.writableLength > MAX_BACKLOG_BYTES) watcher.destroy();
      else watcher.write(isCurrent ? lines.get(redact) : lineOf({ ...update, tasks }));
      reader.isCurrent = true;
    }
  }
}
