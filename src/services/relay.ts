import type { Socket } from 'node:net';

/**
 * Copies both ways between two sockets that allow half-open connections. Passes on a half-close as a half-close and an abort as an
 * abort, so that a cut stream never looks complete.
 */
export function relay(client: Socket, upstream: Socket): void {
  forward(client, upstream);
  forward(upstream, client);
}

function forward(from: Socket, to: Socket): void {
  from.on('error', () => {});
  from.pipe(to);
  from.once('close', () => {
    if (!from.readableEnded || !from.writableFinished) reset(to);
  });
}

export function reset(socket: Socket): void {
  // libuv refuses to reset a socket that is shutting down.
  if (socket.destroyed || socket.writableEnded) socket.destroy();
  else socket.resetAndDestroy();
}
