import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { fstatSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { Duplex, pipeline } from 'node:stream';
import { TaskOrgError } from '#model/errors.ts';
import type { Route, TakeConnection, TcpAddress } from '#ports/fast-route.ts';
import type { ByteStream } from '#ports/transport.ts';

// The agent's side of passing a connection to a worker thread or another process. `psk.ts` has the owner's side.

const LOOPBACK = '127.0.0.1';
const LOOPBACK_MS = 10_000;

/** Node has no public way to get a socket's descriptor, or to stop reading ahead. */
interface WithHandle {
  readonly _handle?: { readonly fd?: number; readStop(): void; readStart(): void } | null;
}

/** Passes the descriptor, so that the connection no longer depends on the agent. Where that is impossible, the agent copies the bytes. */
export async function handOver(socket: Duplex, take: TakeConnection, routeName?: string): Promise<void> {
  const use = routeName === undefined ? {} : { held: routeName };
  try {
    const handle = (socket as WithHandle)._handle;
    if (handle?.fd !== undefined && handle.fd >= 0) {
      const head: Buffer = socket.read() ?? Buffer.alloc(0);
      handle.readStop();
      const { fd } = handle;
      const source = { pid: process.pid, fd, inode: fstatSync(fd).ino, head: head.toString('base64') };
      if (await take({ source, ...use })) return void socket.destroy();
      socket.unshift(head);
      if (!socket.destroyed) handle.readStart();
    }
    await splice(socket, (source) => take({ source, ...use }));
  } catch (error) {
    socket.destroy();
    throw error;
  }
}

/** Makes the result of `FastConnections.connect` usable for an owner. */
export async function routeFor(connection: TcpAddress | Duplex, take: TakeConnection): Promise<Route> {
  if (!(connection instanceof Duplex)) return connection;
  const routeName = randomUUID();
  await handOver(connection, take, routeName);
  return { held: routeName };
}

/** Another local process that connects first gains nothing: TLS runs from end to end. */
async function splice(far: Duplex, invite: (address: TcpAddress) => Promise<boolean>): Promise<void> {
  const server = createServer({ noDelay: true }, (near) => {
    server.close();
    far.once('close', () => near.destroySoon());
    pipeline(near, far, near, () => far.destroy());
  });
  try {
    await once(server.listen(0, LOOPBACK), 'listening');
    const accepted = once(server, 'connection', { signal: AbortSignal.timeout(LOOPBACK_MS) });
    await Promise.all([accepted, invite({ host: LOOPBACK, port: (server.address() as AddressInfo).port })]);
  } finally {
    server.close();
  }
}

export function duplexOf(stream: ByteStream): Duplex {
  const source = stream.source[Symbol.asyncIterator]();
  const duplex: Duplex = new Duplex({
    allowHalfOpen: false,
    read: () =>
      void source.next().then(
        ({ done, value }) => duplex.push(done ? null : value),
        (error: Error) => duplex.destroy(error),
      ),
    write: (chunk: Buffer, _encoding, done) => void stream.write(chunk).then(() => done(), done),
    final: (done) => void stream.end().then(() => done(), done),
    destroy: (error, done) => {
      stream.abort(error ?? new TaskOrgError('aborted', 'the connection was closed'));
      done(error);
    },
  });
  return duplex.on('error', () => {}); // only the close matters
}
