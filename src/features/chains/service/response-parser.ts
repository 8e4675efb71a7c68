// Reads one HTTP/1.x response (RFC 9112) to a POST.

const MAX_HEAD_BYTES = 16 * 1024;
const NEWLINE = 10;
const STATUS_LINE = /^HTTP\/1\.([01]) (\d{3})(?: |$)/;
const FIELD = /^(content-type|content-length|transfer-encoding|connection|keep-alive):[ \t]*(.*)$/is;

export interface Response {
  readonly status: number;
  readonly type: string | undefined;
  readonly body: Buffer;
  /** Whether the connection may carry another request. */
  readonly isReusable: boolean;
}

/** Undefined: more bytes are needed. */
export type Parsed = Response | 'broken' | 'too_large' | undefined;

type Step = 'status' | 'fields' | 'body' | 'until-close' | 'chunk-size' | 'chunk' | 'chunk-end' | 'trailers' | 'done';

export class ResponseParser {
  readonly #maxBytes: number;
  readonly #fields = new Map<string, string>();
  #step: Step = 'status';
  #status = 0;
  #isVersion10 = false;
  #line = '';
  /** Of all lines since the last byte of the body. */
  #lineBytes = 0;
  #body = Buffer.alloc(0);
  #size = 0;
  /** Of the body or the current chunk. */
  #leftBytes = 0;

  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  /** Keeps no reference to `bytes`. Must not be called again after a result. */
  push(bytes: Buffer): Parsed {
    for (let at = 0; at < bytes.length; ) {
      if (this.#leftBytes > 0) {
        const end = Math.min(bytes.length, at + this.#leftBytes);
        if (!this.#reserve(end - at)) return 'too_large';
        this.#size += bytes.copy(this.#body, this.#size, at, end);
        this.#leftBytes -= end - at;
        this.#lineBytes = 0;
        if (this.#leftBytes === 0) this.#step = this.#step === 'chunk' ? 'chunk-end' : 'done';
        at = end;
      } else {
        const newline = bytes.indexOf(NEWLINE, at);
        const end = newline < 0 ? bytes.length : newline + 1;
        this.#lineBytes += end - at;
        if (this.#lineBytes > MAX_HEAD_BYTES) return 'broken';
        this.#line += bytes.toString('latin1', at, end);
        if (newline < 0) return undefined;
        const problem = this.#onLine(this.#line.trimEnd());
        if (problem) return problem;
        this.#line = '';
        at = end;
      }
      if (this.#step === 'done') return this.#response(at === bytes.length && this.#keepsAlive());
    }
    return undefined;
  }

  /** The other end has closed the connection. */
  end(): Response | 'broken' {
    return this.#step === 'until-close' ? this.#response(false) : 'broken';
  }

  #onLine(line: string): 'broken' | 'too_large' | undefined {
    if (this.#step === 'status') {
      const [, minor, status] = STATUS_LINE.exec(line) ?? [];
      if (status === undefined) return 'broken';
      this.#status = Number(status);
      this.#isVersion10 = minor === '0';
      this.#fields.clear();
      this.#step = 'fields';
    } else if (this.#step === 'fields') {
      if (line === '') return this.#startBody();
      const [, name, value = ''] = FIELD.exec(line) ?? [];
      if (name === undefined) return undefined;
      const key = name.toLowerCase();
      const earlier = this.#fields.get(key);
      if (earlier === undefined) this.#fields.set(key, value);
      else if (key !== 'content-type') this.#fields.set(key, `${earlier}, ${value}`);
    } else if (this.#step === 'chunk-size') {
      if (!/^[\da-f]+[ \t]*(;|$)/i.test(line)) return 'broken';
      this.#leftBytes = Number.parseInt(line, 16);
      this.#step = this.#leftBytes > 0 ? 'chunk' : 'trailers';
    } else if (this.#step === 'chunk-end') {
      if (line !== '') return 'broken';
      this.#step = 'chunk-size';
    } else if (line === '') this.#step = 'done';
    return undefined;
  }

  #startBody(): 'broken' | 'too_large' | undefined {
    const length = this.#fields.get('content-length');
    const encoding = this.#fields.get('transfer-encoding');
    if (this.#status < 200) this.#step = 'status';
    else if (this.#status === 204 || this.#status === 304) this.#step = 'done';
    else if (length !== undefined) {
      if (encoding !== undefined || !/^\d+$/.test(length)) return 'broken';
      this.#leftBytes = Number(length);
      if (!this.#reserve(this.#leftBytes)) return 'too_large';
      this.#step = this.#leftBytes > 0 ? 'body' : 'done';
    } else if (/\bchunked$/i.test(encoding ?? '')) this.#step = 'chunk-size';
    else {
      this.#leftBytes = Number.POSITIVE_INFINITY;
      this.#step = 'until-close';
    }
    return undefined;
  }

  /** Makes room for so many more bytes. False if they would exceed the limit. */
  #reserve(bytes: number): boolean {
    const needed = this.#size + bytes;
    if (needed > this.#maxBytes) return false;
    if (needed <= this.#body.length) return true;
    const larger = Buffer.allocUnsafe(Math.min(this.#maxBytes, Math.max(needed, 2 * this.#size)));
    this.#body.copy(larger, 0, 0, this.#size);
    this.#body = larger;
    return true;
  }

  #keepsAlive(): boolean {
    const connection = this.#fields.get('connection') ?? '';
    // A server that waits only a second could close the connection just as it is used again.
    if (/\btimeout=[01]\b/i.test(this.#fields.get('keep-alive') ?? '')) return false;
    return this.#isVersion10 ? /\bkeep-alive\b/i.test(connection) : !/\bclose\b/i.test(connection);
  }

  #response(isReusable: boolean): Response {
    const body = this.#body.subarray(0, this.#size);
    return { status: this.#status, type: this.#fields.get('content-type'), body, isReusable };
  }
}
