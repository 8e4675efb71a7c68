import { randomUUID } from 'node:crypto';
import { type Agent, request } from 'node:http';
import { DEFAULT_MEDIA_TYPE, type Packet } from '../model/messages.ts';

// The HTTP request that gives one packet to one replica.

export interface HandlerRequest {
  readonly host: string;
  readonly port: number;
  readonly path: string;
  readonly agent: Agent;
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

/** Never rejects. */
export function callHandler({
  packet,
  maxBytes,
  timeoutMs,
  headers,
  ...target
}: HandlerRequest): Promise<HandlerAnswer> {
  return new Promise((resolve) => {
    const all = { ...headers, 'content-type': mediaType(packet.type), 'content-length': packet.body.length };
    const outgoing = request({ ...target, method: 'POST', headers: all }, (response) => {
      const chunks: Buffer[] = [];
      let size = 0;
      response.on('data', (chunk: Buffer) => {
        size += chunk.length;
        if (size > maxBytes) fail('too_large');
        else chunks.push(chunk);
      });
      response.on('error', () => fail('broken'));
      response.on('end', () => {
        clearTimeout(timer);
        const body = chunks.length === 1 ? (chunks[0] as Buffer) : Buffer.concat(chunks);
        const type = mediaType(response.headers['content-type']);
        resolve({ kind: 'answer', status: response.statusCode ?? 500, type, body });
      });
    });
    const fail = (kind: Exclude<HandlerAnswer['kind'], 'answer'>): void => {
      clearTimeout(timer);
      resolve({ kind });
      outgoing.destroy();
    };
    const timer = setTimeout(fail, timeoutMs, 'timeout');
    outgoing.on('error', (error: NodeJS.ErrnoException) => fail(error.syscall === 'connect' ? 'refused' : 'broken'));
    outgoing.end(packet.body);
  });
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
