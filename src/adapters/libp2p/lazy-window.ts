import type { Stream } from '@libp2p/interface';
import { requireInternals } from './internals.ts';

/** What is used of a yamux stream. */
interface Windowed {
  state: number;
  recvWindow: number;
  recvWindowCapacity: number;
  sendWindowUpdate(): void;
}

/** yamux's own number for a stream that is open both ways. */
const ESTABLISHED = 3;

/**
 * Grants more send window only once half of it is used, as the yamux specification says ('only ... when they have a
 * significant delta', and as HashiCorp's does). libp2p's answers every frame of data with one of its own, which costs each
 * message of ours a second packet and the other end a second waking.
 */
export function lazyWindow(stream: Stream): void {
  const own = requireInternals<Windowed>('@libp2p/yamux', stream, {
    state: 'number',
    recvWindow: 'number',
    recvWindowCapacity: 'number',
    sendWindowUpdate: 'function',
  });
  const { sendWindowUpdate } = own;
  own.sendWindowUpdate = () => {
    if (own.state === ESTABLISHED && own.recvWindowCapacity > own.recvWindow / 2) return;
    sendWindowUpdate.call(own);
  };
}
