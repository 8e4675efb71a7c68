import { decode, encode } from '@ipld/dag-cbor';
import { TaskOrgError } from './errors.ts';
import { LIMITS } from './limits.ts';

// dag-cbor as this project uses it: canonical (the same value gives the same bytes), bounded, and never throwing on what
// others wrote.

/** Fields that are undefined are left out and numbers that are not finite become 0, where dag-cbor alone would throw. */
export function encodeCbor(value: unknown): Uint8Array {
  try {
    return encode(value);
  } catch {
    return encode(clean(value));
  }
}

/** The value, or why it cannot be read. */
export function decodeCbor(
  bytes: Uint8Array,
  maxBytes: number,
): { readonly ok: true; readonly value: unknown } | { readonly ok: false; readonly error: string } {
  if (bytes.length > maxBytes) return { ok: false, error: `${bytes.length} bytes, more than ${maxBytes}` };
  try {
    return { ok: true, value: decode(bytes) };
  } catch (error) {
    return { ok: false, error: error instanceof Error ? error.message : String(error) };
  }
}

/** Decodes and checks a message from another machine. Throws invalid_input, with `what` in its text. */
export function readMessage<T>(
  bytes: Uint8Array,
  check: (value: unknown, sizeBytes: number) => { ok: true; value: T } | { ok: false; error: string },
  what: string,
  maxBytes = 8 * LIMITS.rpcFrameBytes,
): T {
  const decoded = decodeCbor(bytes, maxBytes);
  const checked = decoded.ok ? check(decoded.value, bytes.length) : decoded;
  if (!checked.ok) throw new TaskOrgError('invalid_input', `${what}: ${checked.error}`);
  return checked.value;
}

function clean(value: unknown): unknown {
  if (typeof value === 'number') return Number.isFinite(value) ? value : 0;
  if (Array.isArray(value)) return value.map((v) => (v === undefined ? null : clean(v)));
  if (typeof value !== 'object' || value === null || value instanceof Uint8Array) return value;
  return Object.fromEntries(
    Object.entries(value)
      .filter(([, v]) => v !== undefined)
      .map(([k, v]) => [k, clean(v)]),
  );
}
