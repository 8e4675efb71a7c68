import type { NodeId } from '#model/ids.ts';

// Which machines to probe through the client tunnel, and to which it is not used.

/** The probes also keep the tunnel's flow open in a stateful firewall, which forgets an unanswered one after 30 s. */
const PROBE_EVERY_MS = 5000;
const RETRY_MS = 1000;
const PER_ROUND = 12;
const LOST_PROBES = 2;

/** `lost`: the transport answered, and the client tunnel did not. */
export type ClientProbeResult = 'answered' | 'lost' | 'unknown';

interface Path {
  dueAt: number;
  /** Probes in a row. */
  lost: number;
}

/** A path is used until it has failed, so that a client's address does not change while an agent restarts. */
export class ClientPaths {
  #paths = new Map<NodeId, Path>();

  /** `targets`: the other living machines on the service network. Returns those to probe. */
  startRound(targets: readonly NodeId[], now: number): NodeId[] {
    this.#paths = new Map(targets.map((node) => [node, this.#paths.get(node) ?? { dueAt: now, lost: 0 }]));
    return [...this.#paths]
      .filter(([, { dueAt }]) => dueAt <= now)
      .sort(([, a], [, b]) => a.dueAt - b.dueAt)
      .slice(0, PER_ROUND)
      .map(([node]) => node);
  }

  record(node: NodeId, result: ClientProbeResult, now: number): void {
    const path = this.#paths.get(node);
    if (path === undefined) return;
    if (result !== 'unknown') path.lost = result === 'lost' ? path.lost + 1 : 0;
    path.dueAt = now + (result === 'answered' ? PROBE_EVERY_MS : RETRY_MS);
  }

  /** Whether its last probe was lost. */
  isFailing(node: NodeId): boolean {
    return (this.#paths.get(node)?.lost ?? 0) > 0;
  }

  broken(): NodeId[] {
    return [...this.#paths].flatMap(([node, { lost }]) => (lost >= LOST_PROBES ? node : []));
  }
}
