import { createHmac, randomBytes, timingSafeEqual } from 'node:crypto';
import type { FeatureContext } from '#features/context.ts';
import type { Credentials } from './credentials.ts';
import { ACCESS_LIMITS, type TokenRecord } from './model.ts';

// A browser's download manager sends no bearer header. A link stands in for that header in a GET of exactly one URL, and the guard
// treats the request like any other of the link's token. Links are signed and not stored.

/** Separates a request's URL from the code at its end, which is TOKEN_ID.EXPIRY.SIGNATURE. */
export function splitLink(link: string): { url: string; code: string } | undefined {
  const found = /[?&]download=([0-9a-f]{16}\.\d{1,16}\.[0-9a-f]{64})$/.exec(link);
  return found?.[1] ? { url: link.slice(0, found.index), code: found[1] } : undefined;
}

export class DownloadLinks {
  /** Only this process has it. With a key of the cluster, a removed machine's disk would be enough to make links. */
  readonly #key = randomBytes(32);
  readonly #ctx: Pick<FeatureContext, 'clock'>;
  readonly #credentials: Pick<Credentials, 'active'>;

  constructor(ctx: Pick<FeatureContext, 'clock'>, credentials: Pick<Credentials, 'active'>) {
    this.#ctx = ctx;
    this.#credentials = credentials;
  }

  create(token: TokenRecord, url: string): { url: string; expiresAt: number } {
    const expiresAt = Math.round(this.#ctx.clock.wall()) + ACCESS_LIMITS.downloadLinkMs;
    const signature = sign(this.#key, token, expiresAt, url).toString('hex');
    return { url: `${url}${url.includes('?') ? '&' : '?'}download=${token.id}.${expiresAt}.${signature}`, expiresAt };
  }

  /** The token behind a result of `splitLink`. Undefined if the link is wrong, or if it or its token has ended. */
  find(url: string, code: string): TokenRecord | undefined {
    const [id = '', expiry, signature = ''] = code.split('.');
    const token = this.#credentials.active(id);
    if (token === undefined || Number(expiry) <= this.#ctx.clock.wall()) return undefined;
    const expected = sign(this.#key, token, Number(expiry), url);
    return timingSafeEqual(expected, Buffer.from(signature, 'hex')) ? token : undefined;
  }
}

/** The query is decoded first, because browsers and proxies may escape it differently. */
function sign(key: Uint8Array, { hash }: TokenRecord, expiresAt: number, url: string): Buffer {
  const [path, query] = url.split(/\?(.*)/s);
  return createHmac('sha256', key)
    .update(JSON.stringify([hash, expiresAt, path, [...new URLSearchParams(query)]]))
    .digest();
}
