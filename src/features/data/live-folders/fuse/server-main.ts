import type { Socket } from 'node:net';
import { PskServer } from '#services/fast/psk.ts';
import type { FromServer, ToServer } from './control.ts';
import { FileSystem } from './file-system.ts';
import * as fuse from './protocol.ts';

// The file server's program, `folder-server.js`. Its agent gives it one connection after another. See ../README.md.

/** How long a permit of the agent covers further requests. */
const PERMIT_MS = { change: 10, read: 500 };
const LAST_REPLIES_MS = 1000;

const tell = (message: FromServer): void => void process.send?.(message);

/** A mount that has lost power would never take the last replies. */
function endSoon(socket: Socket | undefined): void {
  socket?.destroySoon();
  setTimeout(() => socket?.destroy(), LAST_REPLIES_MS);
}

/** Serves one mount until either the mount or the agent ends the connection. */
class Session {
  readonly credentials: { readonly identity: string; readonly key: Buffer };
  readonly #files: FileSystem;
  readonly #permittedAt = { change: -Infinity, read: -Infinity };
  #socket: Socket | undefined;
  #onPermit: ((isGranted: boolean) => void) | undefined;
  #isClosed = false;

  constructor({ config, identity, key }: Extract<ToServer, { type: 'open' }>) {
    this.#files = new FileSystem(config);
    this.credentials = { identity, key: Buffer.from(key, 'hex') };
  }

  accept(socket: Socket): void {
    if (this.#socket !== undefined || this.#isClosed) return void socket.destroy();
    this.#socket = socket.once('close', () => this.close());
    // The mount fails or repeats the requests that have no reply.
    this.#serve(socket)
      .catch(() => {})
      .finally(() => {
        endSoon(socket);
        this.close();
      });
  }

  grant(): void {
    this.#onPermit?.(true);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#files.close();
    if (this.#onPermit === undefined) endSoon(this.#socket);
    else this.#onPermit(false);
    tell({ type: 'closed' });
  }

  async #serve(socket: Socket): Promise<void> {
    fuse.sendMessage(socket, Buffer.from(this.#files.rootIdentity, 'latin1'));
    for await (const frame of fuse.messagesOf(socket.iterator({ destroyOnReturn: false }))) {
      const { message, context } = fuse.splitRequest(frame);
      const request = fuse.parseRequest(message);
      const kind = fuse.isChange(request) ? 'change' : 'read';
      if (performance.now() - this.#permittedAt[kind] > PERMIT_MS[kind]) await this.#askPermit(kind);
      if (this.#isClosed) return fuse.sendMessage(socket, fuse.reply(request.unique, fuse.ERESTART));
      const reply = this.#files.answer(request, context);
      const errno = -reply[0].readInt32LE(4);
      if (kind === 'change' && errno === 0 && !context.isAnswered && !(await this.#askPermit(kind))) return;
      fuse.sendMessage(socket, ...reply);
      if (errno === fuse.ERESTART) return;
      if (socket.writableLength > 0) await new Promise((resolve) => socket.write('', resolve));
    }
  }

  async #askPermit(kind: keyof typeof PERMIT_MS): Promise<boolean> {
    if (this.#isClosed) return false;
    const askedAt = performance.now();
    const isGranted = await new Promise<boolean>((resolve) => {
      this.#onPermit = resolve;
      tell({ type: 'ask', isChange: kind === 'change' });
    });
    this.#onPermit = undefined;
    this.#permittedAt[kind] = askedAt;
    this.#permittedAt.read = askedAt;
    return isGranted;
  }
}

let session: Session | undefined;
const tls = new PskServer((identity) => {
  const expected = session;
  if (expected?.credentials.identity !== identity) return undefined;
  return { key: expected.credentials.key, accept: (socket) => expected.accept(socket) };
});

async function onMessage(message: ToServer, socket: Socket | undefined): Promise<void> {
  if (message.type === 'permit') session?.grant();
  else if (message.type === 'close') session?.close();
  else if (message.type === 'take')
    tell({ type: 'taken', isTaken: await tls.take(message.handover).catch(() => false) });
  else if (message.type === 'socket') socket && session?.accept(socket.on('error', () => {}));
  else if (message.type === 'open')
    try {
      session = new Session(message);
      tell({ type: 'opened' });
    } catch (error) {
      tell({ type: 'closed', problem: (error as NodeJS.ErrnoException).code ?? String(error) });
    }
}

process.on('message', (message, socket) => void onMessage(message as ToServer, socket as Socket | undefined));
process.on('disconnect', () => process.exit(0));
