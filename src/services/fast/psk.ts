import { constants } from 'node:crypto';
import { once } from 'node:events';
import { closeSync, existsSync, fstatSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { connect as connectTcp, Socket } from 'node:net';
import { Duplex } from 'node:stream';
import { connect, createServer, type Server, type TLSSocket } from 'node:tls';
import { TaskOrgError } from '#model/errors.ts';
import type { Handover, Route } from '#ports/fast-route.ts';

// TLS 1.3 with a pre-shared key (RFC 8446, section 2.2). It runs in a connection's owner, whichever side has dialled.

const CIPHERS = ['TLS_AES_128_GCM_SHA256', 'TLS_CHACHA20_POLY1305_SHA256'];
const CPU_INFO = existsSync('/proc/cpuinfo') ? readFileSync('/proc/cpuinfo', 'latin1') : '';
const LACKS_AES = /^(Features|flags)\s*:(?!.*\baes\b)/m.test(CPU_INFO);
/** AES is the fastest cipher, unless either side has no instructions for it, like a Raspberry Pi 4. Earlier releases have only AES. */
const TLS = {
  minVersion: 'TLSv1.3',
  ciphers: (LACKS_AES ? CIPHERS.toReversed() : CIPHERS).join(':'),
  secureOptions: constants.SSL_OP_PRIORITIZE_CHACHA,
} as const;
const HANDSHAKE_MS = 3000;
/** The oldest gives way. */
const MAX_HANDSHAKES = 256;
/** Keeps the mapping of a NAT that forgets idle connections after 30 s, and ends a connection whose other machine has lost power. */
const KEEPALIVE_MS = 10_000;
/** A connection that was handed over for a route is closed unless it is used within this time. */
const CLAIM_TIMEOUT_MS = 10_000;
const READ_BYTES = 64 * 1024;
const F_DUPFD_CLOEXEC = process.platform === 'linux' ? 1030 : 67;
/** The same on every architecture. */
const SYS_PIDFD_OPEN = 434;
const SYS_PIDFD_GETFD = 438;

export interface Credentials {
  readonly identity: string;
  readonly key: Uint8Array;
}

/** The connections that this thread was handed for routes. */
const handedOver = new Map<string, Socket>();

/** Throws unreachable. `onData` gets all that arrives, in bytes that are valid only during the call. */
export async function dialPsk(
  to: Route | Duplex,
  { identity, key }: Credentials,
  signal: AbortSignal,
  onData?: (bytes: Uint8Array) => void,
): Promise<TLSSocket> {
  const where = to instanceof Duplex ? { socket: to } : 'held' in to ? { socket: claim(to.held) } : to;
  const callback = (length: number, buffer: Uint8Array): boolean => {
    onData?.(buffer.subarray(0, length));
    return true;
  };
  const socket = connect({
    ...TLS,
    ...where,
    pskCallback: () => ({ identity, psk: key }),
    // A server that does not know the key cannot get through with a certificate either.
    ca: [],
    checkServerIdentity: () => undefined,
    // One read buffer saves a copy, and its garbage. Node supports that only on a connection that it dials.
    ...(onData && 'port' in where && { onread: { buffer: Buffer.allocUnsafeSlow(READ_BYTES), callback } }),
  }).on('error', () => {}); // only the close matters
  if (onData && 'socket' in where) socket.on('data', onData);
  try {
    await once(socket, 'secureConnect', { signal: AbortSignal.any([signal, AbortSignal.timeout(HANDSHAKE_MS)]) });
    return socket.setNoDelay().setKeepAlive(true, KEEPALIVE_MS);
  } catch (cause) {
    socket.destroy();
    const { code } = cause as NodeJS.ErrnoException;
    const target = 'port' in where ? ` to ${where.host} on TCP port ${where.port}` : '';
    const message = `cannot connect${target} (${code === 'ABORT_ERR' ? 'timeout' : code})`;
    throw new TaskOrgError('unreachable', message, { retryable: true, cause });
  }
}

function claim(name: string): Socket {
  const socket = handedOver.get(name);
  handedOver.delete(name);
  if (socket === undefined || socket.destroyed)
    throw new TaskOrgError('unreachable', 'the connection was lost before its use', { retryable: true });
  return socket;
}

/** The TLS server for connections that arrive from the fast port. It has no port of its own. */
export class PskServer {
  readonly #server: Server;
  readonly #handshakes = new Set<Duplex>();

  /** `identify` returns the key of an identity, and what to do with a connection that has proved it. */
  constructor(identify: (identity: string) => { key: Uint8Array; accept(socket: TLSSocket): void } | undefined) {
    const found = new WeakMap<TLSSocket, ReturnType<typeof identify>>();
    const pskCallback = (socket: TLSSocket, identity: string): Uint8Array | null =>
      found.set(socket, identify(identity)).get(socket)?.key ?? null;
    this.#server = createServer({ ...TLS, pskCallback, handshakeTimeout: HANDSHAKE_MS }, (socket) => {
      this.#handshakes.delete((socket as TLSSocket & { _parent: Duplex })._parent);
      socket.on('error', () => {}); // only the close matters
      found.get(socket)?.accept(socket.setNoDelay().setKeepAlive(true, KEEPALIVE_MS));
    }).on('tlsClientError', (_error, socket) => socket.destroy());
  }

  accept(socket: Duplex): void {
    const [oldest] = this.#handshakes.add(socket.once('close', () => this.#handshakes.delete(socket)));
    if (this.#handshakes.size > MAX_HANDSHAKES && oldest !== undefined) this.#handshakes.delete(oldest.destroy());
    this.#server.emit('connection', socket);
  }

  /** A `TakeConnection`. */
  async take({ source, held: name }: Handover): Promise<boolean> {
    const socket = 'port' in source ? connectTcp(source) : duplicate(source);
    if (socket === undefined) return false;
    socket.on('error', () => {});
    if ('port' in source) await once(socket, 'connect');
    if (name === undefined) this.accept(socket);
    else {
      handedOver.set(name, socket);
      setTimeout(() => handedOver.delete(name) && socket.destroy(), CLAIM_TIMEOUT_MS).unref();
    }
    return true;
  }
}

let libc: Record<'fcntl' | 'syscall', (...args: unknown[]) => number | bigint> | undefined;

/** Undefined without koffi, or without the permission to take another process's descriptor. */
function duplicate({ pid, fd, inode, head }: Extract<Handover['source'], { fd: number }>): Socket | undefined {
  let own = -1;
  try {
    if (libc === undefined) {
      const library = (createRequire(import.meta.url)('koffi') as typeof import('koffi')).load(null);
      libc = { fcntl: library.func('int fcntl(int, int, ...)'), syscall: library.func('long syscall(long, ...)') };
    }
    if (pid === process.pid) own = Number(libc.fcntl(fd, F_DUPFD_CLOEXEC, 'int', 0));
    else {
      const pidfd = Number(libc.syscall(SYS_PIDFD_OPEN, 'long', pid, 'long', 0));
      own = Number(libc.syscall(SYS_PIDFD_GETFD, 'long', pidfd, 'long', fd, 'long', 0));
      closeSync(pidfd);
    }
    if (fstatSync(own).ino === inode) {
      const socket = new Socket({ fd: own, readable: true, writable: true });
      socket.unshift(Buffer.from(head, 'base64'));
      return socket;
    }
  } catch {
    // The agent copies the bytes instead.
  }
  if (own >= 0) closeSync(own);
  return undefined;
}
