import { constants, fstatSync } from 'node:fs';
import type { Socket } from 'node:net';
import { constants as os } from 'node:os';
import { FuseChannel } from '#adapters/host/fuse-channel.ts';
import { frame } from '#model/framing.ts';
import type { Folder } from '../model.ts';
import { mountLocked, pageBytes } from './mount-point.ts';
import * as fuse from './protocol.ts';

/** A connection is closed once requests have waited this long without any reply. */
const STALL_MS = 60_000;
const INIT = fuse.initReply(pageBytes());

/** The FUSE device of one mount. It forwards the kernel's requests to a connection, and fails them while it has no connection. */
export class Device {
  isClosed = false;
  readonly #folder: Folder;
  readonly #channel: FuseChannel;
  readonly #pending = new Set<bigint>();
  readonly #stall = setTimeout(() => this.#pending.size > 0 && this.#disconnect(), STALL_MS).unref();
  #socket: Socket | undefined;

  constructor(folder: Folder) {
    this.#folder = folder;
    this.#channel = new FuseChannel({
      mount: (fd) => mountLocked(folder, fd),
      onRequest: (message) => this.#onRequest(message),
      onEnd: () => this.close(),
    });
  }

  /** Replaces the present connection by `socket`, and resolves when the new connection has ended. */
  async serve(socket: Socket, replies: AsyncIterable<Buffer>): Promise<void> {
    this.#disconnect();
    this.#socket = socket;
    socket.write(frame(new Uint8Array(0)));
    try {
      for await (const reply of replies) {
        this.#stall.refresh();
        if (this.#pending.delete(reply.readBigUInt64LE(8))) this.#channel.send(reply);
      }
    } finally {
      if (this.#socket === socket) this.#disconnect();
    }
  }

  /** Closes the device. The directory stays mounted, and every system call on it fails. */
  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.#disconnect();
    this.#channel.close();
  }

  #disconnect(): void {
    this.#socket?.destroy();
    this.#socket = undefined;
    for (const unique of this.#pending) this.#channel.send(fuse.reply(unique, os.errno.EIO));
    this.#pending.clear();
  }

  #onRequest(message: Buffer): void {
    const request = fuse.parseRequest(message);
    const { opcode, unique } = request;
    if (opcode === fuse.OP.interrupt) return;
    if (opcode === fuse.OP.init) this.#channel.send(fuse.reply(unique, 0, INIT));
    // After ENOSYS, the kernel sends getattr instead of statx.
    else if (opcode === fuse.OP.statx) this.#channel.send(fuse.reply(unique, os.errno.ENOSYS));
    else if (this.#socket !== undefined) {
      if (this.#pending.size === 0) this.#stall.refresh();
      if (fuse.needsReply(request)) this.#pending.add(unique);
      this.#socket.write(frame(message));
    } else if (opcode === fuse.OP.getattr && request.nodeId === fuse.ROOT_ID) {
      // The root has attributes even without a connection, so that its parent directory can be listed.
      const { access } = this.#folder;
      const root = fuse.attributes(fstatSync(this.#channel.fd, { bigint: true }), {
        ...access,
        mode: constants.S_IFDIR | access.mode,
      });
      this.#channel.send(fuse.reply(unique, 0, fuse.struct(16), root));
    } else if (fuse.needsReply(request)) this.#channel.send(fuse.reply(unique, os.errno.ENOTCONN));
  }
}
