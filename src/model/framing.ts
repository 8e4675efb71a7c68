import { TaskOrgError } from './errors.ts';

// Frames on a byte stream: some bytes of prefix, `u32` length (big endian), the body.

export interface Frame {
  readonly prefix: Uint8Array;
  readonly body: Uint8Array;
}

export function frame(body: Uint8Array, prefix: Uint8Array = new Uint8Array(0)): Uint8Array {
  const out = new Uint8Array(prefix.length + 4 + body.length);
  out.set(prefix);
  new DataView(out.buffer).setUint32(prefix.length, body.length);
  out.set(body, prefix.length + 4);
  return out;
}

/**
 * Throws too_large, or refused when the stream is cut short. Every byte is copied once, in however small pieces it comes, and each
 * body is in a buffer of its own, which may be handed on.
 */
export async function* splitFrames(
  source: AsyncIterable<Uint8Array>,
  limits: { readonly prefixBytes: number; readonly maxBodyBytes: number },
): AsyncGenerator<Frame> {
  const { prefixBytes, maxBodyBytes } = limits;
  let header = new Uint8Array(prefixBytes + 4);
  let body: Uint8Array | undefined;
  let filled = 0;
  for await (const chunk of source) {
    for (let at = 0; at < chunk.length;) {
      const into: Uint8Array = body ?? header;
      const part = chunk.subarray(at, at + into.length - filled);
      into.set(part, filled);
      filled += part.length;
      at += part.length;
      if (filled < into.length) break;
      filled = 0;
      if (body === undefined) {
        const length = new DataView(header.buffer).getUint32(prefixBytes);
        if (length > maxBodyBytes) throw new TaskOrgError('too_large', 'a frame of the stream exceeds its limit');
        body = new Uint8Array(length);
        if (length > 0) continue;
      }
      yield { prefix: header.subarray(0, prefixBytes), body };
      header = new Uint8Array(prefixBytes + 4);
      body = undefined;
    }
  }
  if (filled > 0 || body !== undefined)
    throw new TaskOrgError('refused', 'the stream was cut short', { retryable: true });
}
