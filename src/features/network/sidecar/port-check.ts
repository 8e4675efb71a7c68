import { Type } from 'typebox';
import { pollUntil } from '#driver/retry.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { checker, Whole } from '#model/record-schemas.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { isThere } from '#services/api/task-data.ts';
import { nodeName } from '#services/api/views.ts';
import type { FeatureContext } from '#features/context.ts';
import { ClosedPort, IngressCheck } from '#features/network/service-network/schemas.ts';

// Asks the machines themselves. Their problems say the same, but may arrive after a deployment has been reported as done.

const METHOD = 'network.closed-ports';
const TIMEOUT_MS = 5000;
const CATCH_UP = { waitMs: 3000, pollMs: 20 } as const;
const MAX_PORTS = 256;

const Question = Type.Object({ index: Whole(0, Number.MAX_SAFE_INTEGER) });
const Answer = Type.Union([Type.Array(ClosedPort, { maxItems: MAX_PORTS }), Type.Null()]);

export interface PortCheck {
  onRequest(method: string, payload: Uint8Array): Promise<Uint8Array> | undefined;
  routes(app: Routes): void;
}

/** Finds the ingress ports that a machine could not open. */
export function createPortCheck(
  { driver: { peer }, transport, clock }: FeatureContext,
  closedHere: () => Promise<ClosedPort[]>,
): PortCheck {
  /** Null if this peer's records do not reach `index`, so that it may not know of a port yet. */
  async function answer(index: number): Promise<ClosedPort[] | null> {
    const policy = { everyMs: CATCH_UP.pollMs, timeoutMs: CATCH_UP.waitMs, clock };
    if (!(await pollUntil(() => peer.state().applied >= index, policy))) return null;
    return (await closedHere()).slice(0, MAX_PORTS);
  }

  async function ask(node: NodeId): Promise<ClosedPort[] | null> {
    const state = peer.state();
    if (node === transport.self) return answer(state.applied);
    const payload = encodeCbor({ index: state.applied });
    const bytes = await transport.request(node, METHOD, payload, { timeoutMs: TIMEOUT_MS });
    return readMessage(bytes, checker(Answer), METHOD);
  }

  async function askAll(): Promise<IngressCheck> {
    const nodes = [...peer.state().peers.keys()].filter(isThere(peer));
    const machines = await Promise.all(
      nodes.map(async (id) => ({ node: nodeName(peer, id), closed: await ask(id).catch(() => null) })),
    );
    return { machines: machines.sort((a, b) => a.node.localeCompare(b.node)) };
  }

  const summary = 'Ask every machine for the ingress ports that it cannot open';
  return {
    onRequest: (method, payload) =>
      method === METHOD ? answer(readMessage(payload, checker(Question), METHOD).index).then(encodeCbor) : undefined,
    routes: (app) => void app.get('/network/ports', route('viewer', summary, IngressCheck), askAll),
  };
}
