import { randomUUID } from 'node:crypto';
import { connect, isIPv6, type Socket } from 'node:net';
import type { Endpoint } from '../../../model/endpoint.ts';
import { DEFAULT_MEDIA_TYPE, type Packet } from '../model/messages.ts';
import { type Parsed, ResponseParser } from './response-parser.ts';

// The HTTP request that gives one packet to one replica. The client of node:http takes three times as much CPU time.

/** Shorter than the keep-alive time of common servers, so that they do not close a connection just as it is used. */
const KEEP_ALIVE_MS = 1000;
/** Shared by all connections: each read is parsed before the next. */
const READ_BUFFER = Buffer.allocUnsafeSlow(256 * 1024);

export interface HandlerRequest {
  readonly path: string;
  readonly headers: Readonly<Record<string, string | number>>;
  readonly packet: Packet;
  readonly maxBytes: number;
  readonly timeoutMs: number;
}

export type HandlerAnswer =
  | { readonly kind: 'answer'; readonly status: number; readonly type: string; readonly body: Buffer }
  /** `refused`: the handler never saw the packet. `broken`: it closed the connection without a complete answer. */
  | { readonly kind: 'refused' | 'broken' | 'too_large' | 'timeout' };

/** A media type that is safe to pass on in a header. */
export const mediaType = (text: string | undefined): string =>
  text && /^[ -~]{1,256}$/.test(text) ? text : DEFAULT_MEDIA_TYPE;

interface Connection {
  readonly socket: Socket;
  call:
    | { readonly parser: ResponseParser; finish(result: NonNullable<Parsed> | 'refused' | 'timeout'): void }
    | undefined;
}

/** Calls one replica. Idle connections close by themselves. */
export class HandlerClient {
  readonly #endpoint: Endpoint;
  readonly #host: string;
  readonly #idle: Connection[] = [];

  constructor(endpoint: Endpoint) {
    this.#endpoint = endpoint;
    this.#host = `${isIPv6(endpoint.host) ? `[${endpoint.host}]` : endpoint.host}:${endpoint.port}`;
  }

  /** Never rejects. */
  call({ path, headers, packet, maxBytes, timeoutMs }: HandlerRequest): Promise<HandlerAnswer> {
    const target = path.toWellFormed().replace(/[^!-~]+/g, encodeURIComponent);
    let head = `POST ${target} HTTP/1.1\r\nHost: ${this.#host}\r\nConnection: keep-alive\r\nAccept-Encoding: identity\r\n`;
    for (const [name, value] of Object.entries(headers)) head += `${name}: ${value}\r\n`;
    head += `content-type: ${mediaType(packet.type)}\r\ncontent-length: ${packet.body.length}\r\n\r\n`;
    const connection = this.#idle.pop() ?? this.#connect();
    const { socket } = connection;
    return new Promise((resolve) => {
      const finish: NonNullable<Connection['call']>['finish'] = (result) => {
        clearTimeout(timer);
        connection.call = undefined;
        // A handler may answer before it has read the whole packet.
        if (typeof result === 'object' && result.isReusable && socket.writableLength === 0) this.#idle.push(connection);
        else socket.destroy();
        if (typeof result === 'string') resolve({ kind: result });
        else resolve({ kind: 'answer', status: result.status, type: mediaType(result.type), body: result.body });
      };
      const timer = setTimeout(finish, timeoutMs, 'timeout');
      connection.call = { parser: new ResponseParser(maxBytes), finish };
      socket.cork();
      socket.write(head, 'latin1');
      socket.write(packet.body);
      socket.uncork();
    });
  }

  #connect(): Connection {
    const discard = (): void => {
      const index = this.#idle.indexOf(connection);
      if (index >= 0) this.#idle.splice(index, 1);
      socket.destroy();
    };
    const onRead = (length: number): boolean => {
      const { call } = connection;
      const result = call?.parser.push(READ_BUFFER.subarray(0, length));
      if (call === undefined) discard();
      else if (result !== undefined) call.finish(result);
      return true;
    };
    const { host, port } = this.#endpoint;
    const socket = connect({ host, port, noDelay: true, onread: { buffer: READ_BUFFER, callback: onRead } });
    const connection: Connection = { socket, call: undefined };
    socket.setTimeout(KEEP_ALIVE_MS).on('timeout', () => connection.call ?? discard());
    socket.on('end', () => (connection.call ? connection.call.finish(connection.call.parser.end()) : discard()));
    socket.on('error', ({ syscall }: NodeJS.ErrnoException) =>
      connection.call ? connection.call.finish(syscall === 'connect' ? 'refused' : 'broken') : discard(),
    );
    return connection;
  }
}

/** The input of a join: multipart/form-data (RFC 7578) with one file per input, named after its handler. */
export function joinPackets(parts: readonly (readonly [name: string, packet: Packet])[]): Packet {
  const boundary = randomUUID();
  const chunks = parts.flatMap(([name, { body, type }]) => [
    Buffer.from(
      `--${boundary}\r\nContent-Disposition: form-data; name="${name}"; filename="${name}"\r\n` +
        `Content-Type: ${mediaType(type)}\r\n\r\n`,
    ),
    body,
    Buffer.from('\r\n'),
  ]);
  const body = Buffer.concat([...chunks, Buffer.from(`--${boundary}--\r\n`)]);
  return { body, type: `multipart/form-data; boundary=${boundary}` };
}
