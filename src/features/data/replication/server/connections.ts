import { randomBytes } from 'node:crypto';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import type { TLSSocket } from 'node:tls';
import { TaskOrgError } from '#model/errors.ts';
import type { Handover } from '#ports/fast-route.ts';
import { dialPsk, PskServer } from '#services/fast/psk.ts';
import type { Grant, Offer } from './control.ts';
import type { CopyFiles } from './copy-files.ts';
import { DAMAGE_FILE } from './copy-layout.ts';
import { CopyRunner } from './copy-runner.ts';
import { FrameStream } from './frame-stream.ts';
import { decodeToCopy, encodeFromCopy } from './wire.ts';

// Connections from primaries to replicas: TLS 1.3 with a pre-shared key, which the agents exchange for one term of one volume.

/** `signal` also ends the established connection. */
export async function dial({ route, key }: Offer, id: string, signal: AbortSignal): Promise<TLSSocket> {
  const socket = await dialPsk(route, { identity: id, key: Buffer.from(key, 'hex') }, signal);
  if (signal.aborted) socket.destroy();
  signal.addEventListener('abort', () => socket.destroy());
  return socket;
}

/** Accepts the primaries that the agent has granted access. */
export class ReplicaListener {
  readonly #grants = new Map<string, Grant & { readonly key: Buffer }>();
  readonly #server: PskServer;

  constructor(onConnection: (grant: Grant, socket: TLSSocket) => void) {
    this.#server = new PskServer((id) => {
      const grant = this.#grants.get(id);
      if (grant === undefined) return undefined;
      const accept = (socket: TLSSocket): void =>
        this.#grants.get(id)?.term === grant.term ? onConnection(grant, socket) : void socket.destroy();
      return { key: grant.key, accept };
    });
  }

  /** Replaces the volume's earlier grant, unless that is for the same term. Returns the key. */
  grant(grant: Grant): string {
    const known = this.#grants.get(grant.id);
    const key = known?.term === grant.term ? known.key : randomBytes(32);
    this.#grants.set(grant.id, { ...grant, key });
    return key.toString('hex');
  }

  revoke(id: string): void {
    this.#grants.delete(id);
  }

  take(handover: Handover): Promise<boolean> {
    return this.#server.take(handover);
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
  await copy.close(isComplete);
  if (failure !== undefined) throw failure;
}
