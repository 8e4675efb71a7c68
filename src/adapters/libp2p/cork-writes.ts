import type { Connection } from '@libp2p/interface';
import { requireInternals } from './internals.ts';

/** What is used of node:net's Socket. */
interface Corkable {
  write(...args: readonly unknown[]): boolean;
  cork(): void;
  uncork(): void;
}

/**
 * Gathers what one callback writes to a connection's socket into one system call, and so into one packet: every frame
 * otherwise takes a write each for its length, its text and its tag, and wakes the other end as often. libp2p keeps
 * the socket private.
 */
export function corkWrites(connection: Connection): void {
  const { socket } = requireInternals<{ maConn: { socket: Corkable } }>('libp2p', connection, {
    'maConn.socket.write': 'function',
    'maConn.socket.cork': 'function',
    'maConn.socket.uncork': 'function',
  }).maConn;
  const write = socket.write.bind(socket);
  let corked = false;
  const uncork = (): void => {
    corked = false;
    socket.uncork();
  };
  socket.write = (...args) => {
    if (!corked) {
      corked = true;
      socket.cork();
      process.nextTick(uncork);
    }
    return write(...args);
  };
}
