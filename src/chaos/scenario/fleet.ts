import { ApiClient } from '#client/api-client.ts';
import { voterTarget } from '#core/consensus/voters.ts';
import { retry } from '#driver/retry.ts';
import { NO_MASTER_CODES, TaskOrgError } from '#model/errors.ts';
import type { NodeView, TaskView } from '#services/api/schemas.ts';
import type { NodeStatus, TaskDocument, TaskStatus, Topology } from './types.ts';
import { until } from './until.ts';

const READY_TIMEOUT_MS = 60_000;
/** For each that is up already: they share one machine's cores. */
const READY_TIMEOUT_PER_PEER_MS = 3_000;
/** Peers that start at once: many, while few run; where many run, a start takes what they leave. */
const STARTS_AT_ONCE = 8;
const STARTS_AMONG_MANY = 2;
const MANY = 20;
const SUBMIT_TIMEOUT_MS = 60_000;
const ASK_TIMEOUT_MS = 3_000;
const CALL_TIMEOUT_MS = 10_000;
const RETRYABLE: ReadonlySet<string> = new Set([...NO_MASTER_CODES, 'unreachable', 'timeout', 'busy']);

const isRefusal = (error: unknown): error is TaskOrgError =>
  error instanceof TaskOrgError && !RETRYABLE.has(error.code);

export interface PeerCall {
  readonly method: string;
  readonly path: string;
  readonly body?: unknown;
  readonly timeoutMs: number;
}

export interface FleetPlace {
  /** Where the API socket of a peer appears, as seen from here. */
  readonly socketPath: (node: number) => string;
  /** Starts the peer; `token` undefined for the first one, and for those that have joined before. */
  readonly launch: (node: number, options: { readonly token?: string; readonly witness: boolean }) => Promise<void>;
  /** The peer's latest output, for the error when it does not start. */
  readonly output?: (node: number) => string;
}

export const nodeName = (node: number): string => `node${node}`;
const nodeNumber = (name: string | null): number | null =>
  name === null ? null : Number(/^node(\d+)$/.exec(name)?.[1] ?? Number.NaN) || null;

/** The peers of one cluster, wherever they run, spoken to by their client API. */
export class Fleet {
  readonly #place: FleetPlace;
  /** Peers that were ever called. */
  protected readonly known = new Set<number>();
  /** Peers worth asking: up, and not cut off. */
  readonly #reachable = new Set<number>();
  #isWitness = (_node: number): boolean => false;
  #token = '';
  #asked = 0;

  constructor(place: FleetPlace) {
    this.#place = place;
  }

  /** Founds the cluster with peer 1, lets the others join at once, and waits for all of them and a master. */
  async form(topology: Topology): Promise<void> {
    const witness = (node: number): boolean => node > topology.peers - topology.witnesses;
    this.#isWitness = witness;
    await this.#place.launch(1, { witness: witness(1) });
    await this.ready(1);
    const others = Array.from({ length: topology.peers - 1 }, (_, index) => index + 2);
    const uses = others.length + topology.joining;
    if (uses > 0)
      this.#token = await until('the first peer gives a join token', READY_TIMEOUT_MS, async () => {
        const call = { method: 'POST', path: '/v1/tokens', body: { uses }, timeoutMs: CALL_TIMEOUT_MS };
        return (await this.call<{ token: string }>(1, call)).token;
      });
    while (others.length > 0) {
      const some = others.splice(0, this.#reachable.size < MANY ? STARTS_AT_ONCE : STARTS_AMONG_MANY);
      await Promise.all(some.map((node) => this.#place.launch(node, { token: this.#token, witness: witness(node) })));
      await Promise.all(some.map((node) => this.ready(node)));
    }
    await this.untilAlive(topology.peers);
  }

  async join(node: number): Promise<void> {
    await this.#place.launch(node, { token: this.#token, witness: false });
    await this.ready(node);
  }

  async restart(node: number): Promise<void> {
    await this.#place.launch(node, { witness: false });
    await this.ready(node);
  }

  /** Its API answers. */
  async ready(node: number): Promise<void> {
    const patience = READY_TIMEOUT_MS + READY_TIMEOUT_PER_PEER_MS * this.#reachable.size;
    await until(`${nodeName(node)} answers at ${this.#place.socketPath(node)}`, patience, async () => {
      await this.#list(node, '/v1/nodes');
      return true;
    }).catch((cause: Error) => {
      throw new Error(`${cause.message}\n${this.#place.output?.(node) ?? ''}`.trimEnd(), { cause });
    });
    this.#reachable.add(node);
  }

  /** Every reachable peer sees `count` alive, a master, and as many voters as so many peers should have. */
  async untilAlive(count: number): Promise<void> {
    const voters = voterTarget(count);
    for (const node of this.#reachable) {
      await until(
        `${nodeName(node)} sees ${count} peers alive, a master and ${voters} voters`,
        READY_TIMEOUT_MS,
        async () => {
          const nodes = await this.#list<NodeView>(node, '/v1/nodes');
          return (
            nodes.filter((one) => one.status === 'alive').length >= count &&
            nodes.filter((one) => one.role !== 'learner').length >= voters &&
            nodes.some((one) => one.role === 'master')
          );
        },
      );
    }
  }

  setReachable(nodes: readonly number[], reachable: boolean): void {
    for (const node of nodes) {
      if (reachable && this.known.has(node)) this.#reachable.add(node);
      else this.#reachable.delete(node);
    }
  }

  socketPath(node: number): string {
    return this.#place.socketPath(node);
  }

  /** Tries peers in turn with one id until one accepts; throws when one refuses. */
  async submit(document: TaskDocument): Promise<void> {
    // The name is the id, so that witnesses know a replica's task by it.
    const path = `/v1/tasks?id=${encodeURIComponent(document.name)}`;
    const call = { method: 'POST', path, body: document, timeoutMs: CALL_TIMEOUT_MS };
    try {
      await until(
        `the task ${document.name} is accepted`,
        SUBMIT_TIMEOUT_MS,
        () => this.call(this.#next(), call),
        20,
        isRefusal,
      );
    } catch (error) {
      // `already_exists`: an earlier try of ours was accepted after all.
      if (!isRefusal(error) || error.code !== 'already_exists') throw error;
    }
  }

  /** Tries peers in turn, so the request must be idempotent. */
  async request<T>(method: string, path: string, body?: unknown): Promise<T> {
    const ask = () => this.call<T>(this.#next(), { method, path, body, timeoutMs: CALL_TIMEOUT_MS });
    return await until(`${method} ${path} is answered`, SUBMIT_TIMEOUT_MS, ask, 100, isRefusal);
  }

  async tasks(): Promise<readonly TaskStatus[]> {
    return (await this.#anyone<TaskView>('/v1/tasks')).map((task) => ({
      name: task.name,
      state: task.state,
      slots: task.slots.map((slot) => ({
        slot: slot.slot,
        node: nodeNumber(slot.node),
        state: slot.state,
        generation: slot.generation,
        startedAtMs: slot.startedAt,
      })),
    }));
  }

  async nodes(): Promise<readonly NodeStatus[]> {
    return (await this.#anyone<NodeView>('/v1/nodes')).map((node) => ({
      node: nodeNumber(node.name) ?? 0,
      status: node.status,
      role: node.role,
      faults: node.faults?.map(({ kind }) => kind) ?? [],
    }));
  }

  async master(): Promise<number | undefined> {
    return (await this.nodes()).find((node) => node.role === 'master')?.node;
  }

  close(): void {
    this.known.clear();
    this.#reachable.clear();
  }

  /** The message of a refusal names every wrong field. */
  protected async call<T>(node: number, { method, path, body, timeoutMs }: PeerCall): Promise<T> {
    this.known.add(node);
    const client = new ApiClient({ host: `unix:${this.socketPath(node)}` });
    return await client.json<T>(method, path, body, AbortSignal.timeout(timeoutMs)).catch((cause: unknown) => {
      if (!(cause instanceof TaskOrgError)) throw cause;
      const fields = cause.details.map((one) => `; ${one.path}: ${one.message}`).join('');
      throw new TaskOrgError(cause.code, cause.message + fields, { cause });
    });
  }

  async #list<T>(node: number, path: string): Promise<readonly T[]> {
    return (await this.call<{ items: T[] }>(node, { method: 'GET', path, timeoutMs: ASK_TIMEOUT_MS })).items;
  }

  /** A witness has no data key, so it is asked only if no other peer is up. */
  #next(): number {
    const withKey = [...this.#reachable].filter((node) => !this.#isWitness(node));
    const list = withKey.length > 0 ? withKey : [...this.#reachable];
    const node = list[this.#asked++ % list.length];
    if (node === undefined) throw new TaskOrgError('unreachable', 'no peer is up');
    return node;
  }

  /** The first reachable peer that answers. */
  async #anyone<T>(path: string): Promise<readonly T[]> {
    return await retry(() => this.#list<T>(this.#next(), path), { attempts: Math.max(1, this.#reachable.size) });
  }
}
