import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { rmSync } from 'node:fs';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { connect, createServer, type TLSSocket } from 'node:tls';
import { TaskOrgError } from '../../../model/errors.ts';
import type { DirectListen } from '../../../storage/transfer/direct-server.ts';
import { TLS } from '../../../storage/transfer/wire.ts';
import type { Grant, Offer } from './control.ts';
import type { CopyFiles } from './copy-files.ts';
import { DAMAGE_FILE } from './copy-layout.ts';
import { CopyRunner } from './copy-runner.ts';
import { FrameStream } from './frame-stream.ts';
import { decodeToCopy, encodeFromCopy } from './wire.ts';

// Connections from primaries to replicas: TLS 1.3 with a pre-shared key, which the agents exchange for one term of one volume.

const HANDSHAKE_MS = 3000;
const MAX_CONNECTIONS = 1024;
/** A primary whose machine has lost power closes nothing. */
const KEEPALIVE_MS = 30_000;

/** `signal` also ends the established connection. */
export async function dial({ host, port, key }: Offer, id: string, signal: AbortSignal): Promise<TLSSocket> {
  const pskCallback = () => ({ psk: Buffer.from(key, 'hex'), identity: id });
  // A server that does not know the key cannot get through with a certificate either.
  const socket = connect({ ...TLS, host, port, pskCallback, ca: [], checkServerIdentity: () => undefined });
  socket.on('error', () => {}).setNoDelay(true);
  signal.addEventListener('abort', () => socket.destroy());
  try {
    await once(socket, 'secureConnect', { signal: AbortSignal.any([signal, AbortSignal.timeout(HANDSHAKE_MS)]) });
    return socket;
  } catch (error) {
    socket.destroy();
    const { code } = error as NodeJS.ErrnoException;
    throw new Error(`cannot connect to ${host} on TCP port ${port} (${code === 'ABORT_ERR' ? 'timeout' : code})`);
  }
}

/** Accepts the primaries that the agent has granted access. Listens from the first grant on. */
export class ReplicaListener {
  readonly #grants = new Map<string, Grant & { readonly key: Buffer }>();
  readonly #onConnection: (grant: Grant, socket: TLSSocket) => void;
  #port: Promise<number> | undefined;

  constructor(onConnection: (grant: Grant, socket: TLSSocket) => void) {
    this.#onConnection = onConnection;
  }

  /** Replaces the volume's earlier grant, unless that is for the same term. */
  async grant(grant: Grant, listen: DirectListen): Promise<Omit<Offer, 'host'>> {
    const known = this.#grants.get(grant.id);
    const key = known?.term === grant.term ? known.key : randomBytes(32);
    this.#grants.set(grant.id, { ...grant, key });
    this.#port ??= this.#listen(listen).catch(() => this.#listen({ ...listen, port: 0 }));
    return { port: await this.#port, key: key.toString('hex') };
  }

  revoke(id: string): void {
    this.#grants.delete(id);
  }

  async #listen({ host, port }: DirectListen): Promise<number> {
    const used = new WeakMap<TLSSocket, Grant>();
    const pskCallback = (socket: TLSSocket, id: string): Buffer | null => {
      const grant = this.#grants.get(id);
      if (grant !== undefined) used.set(socket, grant);
      return grant?.key ?? null;
    };
    const server = createServer({ ...TLS, pskCallback, handshakeTimeout: HANDSHAKE_MS, noDelay: true });
    server.maxConnections = MAX_CONNECTIONS;
    server.on('tlsClientError', (_error, socket) => socket.destroy());
    server.on('secureConnection', (socket) => {
      socket.on('error', () => {}).setKeepAlive(true, KEEPALIVE_MS);
      const grant = used.get(socket);
      if (grant !== undefined && this.#grants.get(grant.id)?.term === grant.term) this.#onConnection(grant, socket);
      else socket.destroy();
    });
    await once(server.listen({ port, host }), 'listening');
    server.on('error', () => {});
    return (server.address() as AddressInfo).port;
  }
}

/** Applies a primary's stream to a copy. Settles when the connection has ended and the files are closed. */
export async function serveCopy(socket: TLSSocket, files: CopyFiles, term: number): Promise<void> {
  let failure: Error | undefined;
  let isGreeted = false;
  let isComplete = false;
  const isReady = (): boolean => copy.state.queue.length === 0 && !socket.writableNeedDrain;
  const resume = (): void => void (isReady() && stream.resume());
  const copy = new CopyRunner(files, {
    onReply: (message) => stream.send(encodeFromCopy(message)),
    onError: (error) => {
      failure = error;
      socket.destroy();
    },
    onIdle: resume,
  });
  const stream: FrameStream = new FrameStream(socket, (body) => {
    const message = decodeToCopy(body);
    if (message.type === 'hello' ? message.term !== term : !isGreeted)
      throw new TaskOrgError('invalid_input', 'unexpected greeting');
    isGreeted = true;
    // Its resync is complete, so it has the primary's blocks.
    if (message.type === 'flush' && message.period > 0 && !isComplete) {
      isComplete = true;
      for (const piece of files.image.uncertainPieces()) files.image.resolve(piece);
      rmSync(join(files.dir, DAMAGE_FILE), { force: true });
    }
    copy.receive(message);
    return isReady();
  });
  socket.on('drain', resume).on('error', (error) => {
    if (error instanceof TaskOrgError) failure ??= error;
  });
  if (!socket.destroyed) await new Promise((resolve) => socket.once('close', resolve));
  await copy.close();
  if (failure !== undefined) throw failure;
}
