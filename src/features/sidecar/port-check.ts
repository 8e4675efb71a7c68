import { Type } from 'typebox';
import { pollUntil } from '../../driver/retry.ts';
import { encodeCbor, readMessage } from '../../model/cbor.ts';
import { clusterSupports } from '../../model/cluster-version.ts';
import type { NodeId } from '../../model/ids.ts';
import { checker, Whole } from '../../model/record-schemas.ts';
import { route, type Routes } from '../../services/api/openapi.ts';
import { isThere } from '../../services/api/task-data.ts';
import { nodeName } from '../../services/api/views.ts';
import type { FeatureContext } from '../context.ts';
import { ClosedPort, IngressCheck } from '../network/schemas.ts';

// Asks the machines themselves. Their problems say the same, but may arrive after a deployment has been reported as done.

const METHOD = 'network.closed-ports';
const TIMEOUT_MS = 5000;
const CATCH_UP = { waitMs: 3000, pollMs: 20 } as const;
const MAX_PORTS = 256;

const Question = Type.Object({ index: Whole(0, Number.MAX_SAFE_INTEGER) });
const Answer = Type.Union([Type.Array(ClosedPort, { maxItems: MAX_PORTS }), Type.Null()]);

/** Finds the ingress ports that a machine could not open. */
export class PortCheck {
  readonly #ctx: FeatureContext;
  readonly #closedHere: () => Promise<ClosedPort[]>;

  constructor(ctx: FeatureContext, closedHere: () => Promise<ClosedPort[]>) {
    this.#ctx = ctx;
    this.#closedHere = closedHere;
  }

  onRequest(method: string, payload: Uint8Array): Promise<Uint8Array> | undefined {
    if (method !== METHOD) return undefined;
    return this.#answer(readMessage(payload, checker(Question), METHOD).index).then(encodeCbor);
  }

  routes(app: Routes): void {
    app.get(
      '/network/ports',
      route('viewer', 'Ask every machine for the ingress ports that it cannot open', IngressCheck),
      () => this.#askAll(),
    );
  }

  async #askAll(): Promise<IngressCheck> {
    const { peer } = this.#ctx.driver;
    const nodes = [...peer.state().peers.keys()].filter(isThere(peer));
    const machines = await Promise.all(
      nodes.map(async (id) => ({ node: nodeName(peer, id), closed: await this.#ask(id).catch(() => null) })),
    );
    return { machines: machines.sort((a, b) => a.node.localeCompare(b.node)) };
  }

  async #ask(node: NodeId): Promise<ClosedPort[] | null> {
    const { driver, transport } = this.#ctx;
    const state = driver.peer.state();
    if (node === transport.self) return this.#answer(state.applied);
    if (!clusterSupports(state, 9)) return null;
    const bytes = await transport.request(node, METHOD, encodeCbor({ index: state.applied }), {
      timeoutMs: TIMEOUT_MS,
    });
    return readMessage(bytes, checker(Answer), METHOD);
  }

  /** Null if this peer's records do not reach `index`, so that it may not know of a port yet. */
  async #answer(index: number): Promise<ClosedPort[] | null> {
    const { driver, clock } = this.#ctx;
    const policy = { everyMs: CATCH_UP.pollMs, timeoutMs: CATCH_UP.waitMs, clock };
    if (!(await pollUntil(() => driver.peer.state().applied >= index, policy))) return null;
    return (await this.#closedHere()).slice(0, MAX_PORTS);
  }
}
