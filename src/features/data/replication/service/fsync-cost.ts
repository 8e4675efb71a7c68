import { type Static, Type } from 'typebox';
import type { Peer } from '#core/peer/peer.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { checker, Str } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Transport } from '#ports/transport.ts';
import { copyHolders } from './warnings.ts';

// Tells whoever creates a replicated volume what the network will add to each fsync. The copies are not placed yet at that time, so
// every machine that can hold one reports its slowest path to another.

export const METHOD_SLOWEST = 'volumes.slowest-path';
const SLOW_MS = 5;
/** Machines that are asked, and that each of them pings. */
const MAX_MACHINES = 16;
/** The best of several pings counts, so that a busy agent is not taken for a slow network. */
const PINGS = { count: 8, withinMs: 1500 };
/** The same for `why`, which must answer soon. */
const QUICK_PINGS = { count: 3, withinMs: 700 };
const ASK_MS = 4000;

interface Dependencies {
  readonly peer: Pick<Peer, 'self' | 'state' | 'facts'>;
  readonly transport: Pick<Transport, 'request' | 'pathOf' | 'roundTripMs'>;
}

const SlowPath = Type.Object({ to: Str(128), ms: Type.Number({ minimum: 0 }), isRelayed: Type.Boolean() });
type SlowPath = Static<typeof SlowPath>;
const Answer = checker(Type.Array(SlowPath, { maxItems: 1 }));
export const readSlowest = (bytes: Uint8Array): readonly SlowPath[] => readMessage(bytes, Answer, METHOD_SLOWEST, 1024);

const reachableHolders = ({ peer, transport }: Dependencies): NodeId[] =>
  copyHolders(peer)
    .filter((node) => node === peer.self || transport.pathOf(node) !== undefined)
    .slice(0, MAX_MACHINES);

/** The round trips to the other machines that can hold a copy, without those that do not answer in time. */
export async function pingHolders(deps: Dependencies): Promise<{ node: NodeId; ms: number }[]> {
  const signal = AbortSignal.timeout(QUICK_PINGS.withinMs);
  const measure = async (node: NodeId) => {
    let ms = Number.POSITIVE_INFINITY;
    for (let i = 0; i < QUICK_PINGS.count && !signal.aborted; i++)
      ms = Math.min(ms, (await unlessAborted(deps.transport.roundTripMs(node), signal).catch(() => undefined)) ?? ms);
    return Number.isFinite(ms) ? [{ node, ms }] : [];
  };
  const others = reachableHolders(deps).filter((node) => node !== deps.peer.self);
  return (await Promise.all(others.map(measure))).flat();
}

/** The answer to `METHOD_SLOWEST`: a list of one path, or none if all are fast. */
export async function slowestPath(deps: Dependencies): Promise<Uint8Array> {
  const { peer, transport } = deps;
  const measure = async (to: NodeId): Promise<SlowPath[]> => {
    const until = performance.now() + PINGS.withinMs;
    let ms = Number.POSITIVE_INFINITY;
    for (let i = 0; i < PINGS.count && ms > SLOW_MS && performance.now() < until; i++)
      ms = Math.min(ms, (await transport.roundTripMs(to)) ?? ms);
    const isRelayed = transport.pathOf(to)?.kind === 'relayed';
    return Number.isFinite(ms) && (ms > SLOW_MS || isRelayed) ? [{ to, ms, isRelayed }] : [];
  };
  const others = reachableHolders(deps).filter((node) => node !== peer.self);
  const paths = (await Promise.all(others.map(measure))).flat();
  return encodeCbor(paths.sort((a, b) => b.ms - a.ms).slice(0, 1));
}

export async function fsyncCostWarnings(deps: Dependencies, specs: readonly TaskSpec[]): Promise<string[]> {
  const { peer, transport } = deps;
  const holders = reachableHolders(deps);
  const ask = async (from: NodeId): Promise<(SlowPath & { readonly from: NodeId })[]> => {
    const answer = await (from === peer.self
      ? slowestPath(deps)
      : transport.request(from, METHOD_SLOWEST, new Uint8Array(0), { timeoutMs: ASK_MS }));
    return readSlowest(answer).map((path) => ({ ...path, from }));
  };
  const paths = await Promise.all(holders.map((node) => ask(node).catch(() => [])));
  const [slowest] = paths.flat().sort((a, b) => b.ms - a.ms);
  if (slowest === undefined) return [];
  const ms = Math.max(1, Math.round(slowest.ms));
  const names = [slowest.from, slowest.to].map((node) => peer.state().peers.get(node as NodeId)?.name ?? node).sort();
  const pair = `${names.join(' and ')}${slowest.isRelayed ? ', which are relayed through another member' : ''}`;
  const cost = `each fsync takes at least ${ms} ms longer, so one writer completes at most ${Math.ceil(1000 / ms)} a second`;
  return specs.map(({ name }) =>
    holders.length === 2
      ? `replication of ${name} runs between ${pair}: ${cost}`
      : `replication of ${name} may run between ${pair}: then ${cost}`,
  );
}
