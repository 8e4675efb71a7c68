import type { PeerEvent } from '../core/peer/types.ts';
import type { MonoMs, NodeId } from '../model/ids.ts';
import type { Clock } from '../ports/clock.ts';
import type { Transport } from '../ports/transport.ts';

/** A relayed connection becomes direct, or changes its relay, without any event. */
const RECHECK_MS = 2000;

/** Returns the function to call for each new connection. It tells the core the path, and again for as long as that is relayed. */
export function watchPaths(
  transport: Pick<Transport, 'pathOf'>,
  clock: Clock,
  post: (event: PeerEvent) => void,
): (peer: NodeId) => void {
  const cancels = new Map<NodeId, () => void>();
  return function report(peer: NodeId): void {
    cancels.get(peer)?.();
    cancels.delete(peer);
    const path = transport.pathOf(peer);
    if (path === undefined) return;
    const relay = path.kind === 'relayed' ? path.relay : undefined;
    post({ type: 'path', peer, relay });
    if (relay !== undefined)
      cancels.set(
        peer,
        clock.at((clock.mono() + RECHECK_MS) as MonoMs, () => report(peer)),
      );
  };
}
