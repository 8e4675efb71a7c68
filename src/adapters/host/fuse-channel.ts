import { closeSync, constants, openSync, readSync, writeSync } from 'node:fs';
import { hasErrno } from '#model/errors.ts';
import { MAX_MESSAGE_BYTES } from './fuse-messages.ts';
import { type Poll, pollReadable } from './poll-readable.ts';

const buffer = Buffer.alloc(MAX_MESSAGE_BYTES);

export interface FuseHandlers {
  /** Mounts a file system with this descriptor, or throws. */
  mount(fd: number): void;
  /** The message is valid only during the call. */
  onRequest(message: Buffer): void;
  /** The file system was unmounted, or its connection was aborted. The handler must close the channel. */
  onEnd(): void;
}

/** The kernel's connection to the server of one FUSE mount. */
export class FuseChannel {
  readonly fd = openSync('/dev/fuse', constants.O_RDWR | constants.O_NONBLOCK);
  readonly #poll: Poll;

  constructor(handlers: FuseHandlers) {
    try {
      handlers.mount(this.fd);
    } catch (error) {
      closeSync(this.fd);
      throw error;
    }
    this.#poll = pollReadable(this.fd, () => this.#read(handlers));
  }

  send(reply: Buffer): void {
    try {
      writeSync(this.fd, reply);
    } catch {
      // The request was aborted, or the mount is gone.
    }
  }

  /** The directory stays mounted, and every system call on it fails. */
  close(): void {
    this.#poll.close();
    closeSync(this.fd);
  }

  #read(handlers: FuseHandlers): void {
    let length: number;
    try {
      length = readSync(this.fd, buffer);
    } catch (error) {
      if (!hasErrno(error, 'EAGAIN', 'EINTR', 'ENOENT')) handlers.onEnd();
      return;
    }
    handlers.onRequest(buffer.subarray(0, length));
  }
}
