import type { ConnectionEncrypter } from '@libp2p/interface';
import { type NoiseComponents, type NoiseExtensions, noise } from '@libp2p/noise';
import { Uint8ArrayList } from 'uint8arraylist';
import { bulkCrypto } from './bulk-cipher.ts';
import { requireInternals } from './internals.ts';

// Noise, less two costs.
//
// Its decoder ends every message by throwing a RangeError for the length that has not come yet, and building that error's stack takes
// longer than decrypting a heartbeat. Here a length that has not come counts as the longest there is, which has not come either: the
// decoder waits, and nothing is thrown.
//
// It copies every message that came in several pieces, so that the text may be written over it. That is of use to the cipher for small
// messages only; the one for large messages (OpenSSL) makes a buffer of its own. What comes in bulk is spared the copy.

const LENGTH_BYTES = 2;
const LONGEST = 0xffff;
/** The cipher for small messages is used below 1200 bytes. */
const LARGE_BYTES = 2048;

/** What is used of a Uint8Array or Uint8ArrayList. */
interface Bytes {
  readonly byteLength: number;
  subarray(from: number, to: number): Uint8Array;
}

function lengthOf(bytes: Bytes): number {
  if (bytes.byteLength < LENGTH_BYTES) return LONGEST;
  const [high = 0, low = 0] = bytes.subarray(0, LENGTH_BYTES);
  return (high << 8) | low;
}

/** What is used of the encrypted stream. */
interface Decrypting {
  decoder: { lengthDecoder: unknown };
  decrypt: (message: Bytes) => Uint8ArrayList;
  readonly handshake: { decrypt: (message: Bytes) => Uint8Array | Uint8ArrayList };
}

function lighten<T extends { readonly connection: unknown }>(secured: T): T {
  const stream = requireInternals<Decrypting>('@libp2p/noise', secured.connection, {
    'decoder.lengthDecoder': 'function',
    decrypt: 'function',
    'handshake.decrypt': 'function',
  });
  stream.decoder.lengthDecoder = lengthOf;
  const careful = stream.decrypt.bind(stream);
  const open = stream.handshake.decrypt;
  stream.decrypt = (message) =>
    message.byteLength < LARGE_BYTES || message.byteLength > LONGEST
      ? careful(message)
      : new Uint8ArrayList(open(message));
  return secured;
}

export function encryption(): (components: NoiseComponents) => ConnectionEncrypter<NoiseExtensions> {
  const make = noise({ crypto: bulkCrypto });
  return (components) => {
    const encrypter = make(components);
    const inbound = encrypter.secureInbound.bind(encrypter);
    const outbound = encrypter.secureOutbound.bind(encrypter);
    return Object.assign(encrypter, {
      secureInbound: async (...args: Parameters<typeof inbound>) => lighten(await inbound(...args)),
      secureOutbound: async (...args: Parameters<typeof outbound>) => lighten(await outbound(...args)),
    });
  };
}
