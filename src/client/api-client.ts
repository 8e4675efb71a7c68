import { existsSync } from 'node:fs';
import { type ClientRequest, type IncomingMessage, request } from 'node:http';
import type { RequestOptions } from 'node:https';
import { join } from 'node:path';
import { text as readAll } from 'node:stream/consumers';
import { knownKind, type ErrorCode, type FieldIssue, TaskOrgError } from '#model/errors.ts';
import { expandDataDir, readTextFile } from '#adapters/host/text-file.ts';
import { isRetiredRelease, tooOld } from '#model/cluster-version.ts';
import { parseJson } from '#model/json.ts';
import { VERSION } from '#model/version.ts';
import { VERSION_HEADER } from '#model/wire.ts';
import { type Context, findContext } from './contexts.ts';
import { defaultDataDir } from './local-peer.ts';

// The client's line to its peer: HTTP over the Unix socket in the data directory, or where TASKORG_HOST points.

/** A connection is given up after this. */
const CONNECT_TIMEOUT_MS = 10_000;
/** A peer answers every request sooner than this: it gives its own waits up first. */
const ANSWER_TIMEOUT_MS = 60_000;

/** The connect timeout when there are other peers to try. */
const FAILOVER_TIMEOUT_MS = 3000;
/** TCP keep-alive ends a wait on a machine that has lost power. */
const KEEP_ALIVE_MS = 5000;

const VERSION_PATH = '/v1/version';
const USER_AGENT = `task-org/${VERSION}`;

export interface Target {
  /** `unix:/path/api.sock`, `http://host:port` or `https://host:port`. */
  readonly host: string;
  /** Other peers of the same cluster. */
  readonly fallbacks?: readonly string[];
  readonly token?: string | undefined;
  /** CA certificate in PEM. Default: Node's roots. */
  readonly ca?: string | undefined;
  /** Sent with every request. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Refuse a peer from before the previous release, whose answers this client would misread. */
  readonly checksRelease?: boolean;
}

type Body = AsyncIterable<Uint8Array> | string | undefined;

export const targetOf = ({ hosts: [host, ...fallbacks], token, ca }: Context): Target => ({
  host,
  fallbacks,
  token,
  ca,
});

export const isLoopbackUrl = (url: string): boolean =>
  /^(127(\.\d+){3}|\[::1\]|localhost)$/.test(URL.parse(url)?.hostname ?? '');

interface TargetFlags {
  readonly host?: string;
  readonly dataDir?: string;
  readonly context?: string;
}

/** The peer that a command's flags, the environment or the current context name. */
export const resolveTarget = (flags: TargetFlags): Target => ({ ...namedTarget(flags), checksRelease: true });

function namedTarget(flags: TargetFlags): Target {
  const { env } = process;
  const host = flags.host ?? (flags.context === undefined ? env.TASKORG_HOST : undefined);
  if (host) return { host, token: env.TASKORG_TOKEN, ca: env.TASKORG_CA_FILE && readTextFile(env.TASKORG_CA_FILE) };
  const dataDir = flags.dataDir ?? env.TASKORG_DATA_DIR;
  const name = flags.context ?? (flags.dataDir === undefined ? env.TASKORG_CONTEXT || undefined : undefined);
  const context = name !== undefined || dataDir === undefined ? findContext(name) : undefined;
  return context ? targetOf(context) : { host: `unix:${join(expandDataDir(dataDir ?? defaultDataDir()), 'api.sock')}` };
}

const isUntrusted = (cause: unknown): boolean =>
  /CERT|SIGNATURE/.test((cause as NodeJS.ErrnoException | undefined)?.code ?? '');

async function writeBody(req: ClientRequest, body: Body): Promise<void> {
  if (body === undefined || typeof body === 'string') return void req.end(body);
  req.flushHeaders();
  let wake = (): void => {};
  for (const event of ['drain', 'close']) req.on(event, () => wake());
  for await (const chunk of body) {
    if (req.destroyed) return;
    if (!req.write(chunk))
      await new Promise<void>((resolve) => {
        wake = resolve;
      });
  }
  req.end();
}

export class ApiClient {
  readonly #target: Target;
  /** One that fails moves to the end. */
  #hosts: readonly string[];
  #releaseCheck: Promise<void> | undefined;
  /** Set once a request has reached no peer. */
  failure: TaskOrgError | undefined;

  constructor(target: Target) {
    this.#target = { ...target, token: target.token?.trim() };
    this.#hosts = [target.host, ...(target.fallbacks ?? [])];
  }

  /** Whether the peer is reached through its Unix socket. */
  get isLocal(): boolean {
    return /^(unix:|\/)/.test(this.#target.host);
  }

  #options(host: string): RequestOptions {
    if (host.startsWith('unix:')) return { socketPath: host.slice('unix:'.length).replace(/^\/\/(?=\/)/, '') };
    if (host.startsWith('/')) return { socketPath: host };
    const url = URL.parse(host);
    if (url?.protocol !== 'http:' && url?.protocol !== 'https:')
      throw new TaskOrgError(
        'invalid_input',
        `${host} is no peer's address: expected unix:/path/api.sock or http://host:port or https://host:port`,
        { hint: 'see --host and TASKORG_HOST' },
      );
    const { token, ca } = this.#target;
    if (token && /[^!-~]/.test(token))
      throw new TaskOrgError('invalid_input', 'token: expected one word, from task-org api-token create');
    if (token && url.protocol === 'http:' && !isLoopbackUrl(host))
      throw new TaskOrgError('invalid_input', `${host} would get the token unencrypted`, { hint: 'use https://' });
    return {
      protocol: url.protocol,
      host: url.hostname.replace(/^\[|\]$/g, ''),
      port: url.port || (url.protocol === 'http:' ? 80 : 443),
      ...(ca && { ca }),
      ...(token && { headers: { authorization: `Bearer ${token}` } }),
    };
  }

  /** Sends a request to the first peer that answers. A change that may have arrived is never sent to another. */
  async open(
    method: string,
    path: string,
    headers: Record<string, string>,
    body?: Body,
    signal?: AbortSignal,
  ): Promise<IncomingMessage> {
    // A change waits for the check. The answer to a read usually makes it needless.
    if (method !== 'GET') await this.#checkReleaseOnce(signal);
    const response = await this.#send(method, path, headers, body, signal);
    const version = response.headers[VERSION_HEADER];
    if (typeof version === 'string' && !isRetiredRelease(version)) this.#releaseCheck ??= Promise.resolve();
    else if (path !== VERSION_PATH)
      await this.#checkReleaseOnce(signal).catch((error: unknown) => {
        response.destroy();
        throw error;
      });
    return response;
  }

  async #checkReleaseOnce(signal?: AbortSignal): Promise<void> {
    if (!this.#target.checksRelease) return;
    this.#releaseCheck ??= this.#checkRelease(signal).catch((error: unknown) => {
      this.#releaseCheck = undefined;
      throw error;
    });
    await this.#releaseCheck;
  }

  /** Any answer but a version is left to the request itself: the token may not be allowed to ask. */
  async #checkRelease(signal?: AbortSignal): Promise<void> {
    const response = await this.#send('GET', VERSION_PATH, {}, undefined, signal);
    const answer = parseJson(await readAll(response).catch(() => undefined));
    const version = (answer as { version?: unknown } | undefined)?.version;
    if (typeof version === 'string' && isRetiredRelease(version)) throw tooOld(`the peer (${version})`);
  }

  async #send(
    method: string,
    path: string,
    headers: Record<string, string>,
    body?: Body,
    signal?: AbortSignal,
  ): Promise<IncomingMessage> {
    const failures: TaskOrgError[] = [];
    // A peer may answer before it has read the body. If it then closed the connection, the next write would fail with EPIPE
    // and the answer would be lost. So the client closes it.
    const connection = body === undefined ? {} : { connection: 'keep-alive' };
    for (const host of this.#hosts) {
      const options = this.#options(host);
      let isSent = false;
      try {
        return await this.#request(
          {
            ...options,
            method,
            path,
            signal,
            headers: {
              'user-agent': USER_AGENT,
              ...this.#target.headers,
              ...options.headers,
              ...connection,
              ...headers,
            },
          },
          (req) => {
            isSent = true;
            writeBody(req, body).catch((error: unknown) =>
              req.destroy(error instanceof Error ? error : new Error(String(error))),
            );
          },
        );
      } catch (cause) {
        signal?.throwIfAborted();
        const error = this.#unreachable(cause as Error, options);
        this.#hosts = [...this.#hosts.filter((other) => other !== host), host];
        failures.push(error);
        if (this.#hosts.length > 1 && (!isSent || method === 'GET')) continue;
        this.failure = error;
        throw error;
      }
    }
    this.failure = new TaskOrgError('unreachable', 'none of the peers answers', {
      details: failures.map(({ message }, i) => ({ path: `peer ${i + 1}`, message })),
      hint: failures.find(({ cause }) => isUntrusted(cause))?.hint ?? 'task-org context ls shows their addresses',
    });
    throw this.failure;
  }

  async #request(options: RequestOptions, onConnect: (req: ClientRequest) => void): Promise<IncomingMessage> {
    const isTls = options.protocol === 'https:';
    const send = isTls ? (await import('node:https')).request : request;
    return new Promise((resolve, reject) => {
      const req = send({ ...options, agent: false }, resolve).on('error', reject);
      let answer: IncomingMessage | undefined;
      req.once('response', (response) => {
        answer = response;
      });
      req.on('socket', (socket) => {
        // What has arrived stays readable.
        socket.on('data', () => answer?.complete && socket.destroy());
        const timer = setTimeout(
          () => req.destroy(Object.assign(new Error('no connection in time'), { code: 'ETIMEDOUT' })),
          this.#hosts.length > 1 ? FAILOVER_TIMEOUT_MS : CONNECT_TIMEOUT_MS,
        ).unref();
        socket.once('close', () => clearTimeout(timer));
        socket.once(isTls ? 'secureConnect' : 'connect', () => {
          clearTimeout(timer);
          socket.setKeepAlive(true, KEEP_ALIVE_MS);
          onConnect(req);
        });
      });
    });
  }

  #unreachable(cause: NodeJS.ErrnoException, options: RequestOptions): TaskOrgError {
    const where = options.socketPath ?? `${options.host}:${options.port}`;
    if (cause instanceof TaskOrgError) return cause;
    if (isUntrusted(cause))
      return new TaskOrgError('unreachable', `the certificate of ${where} is not trusted: ${cause.message}`, {
        cause,
        hint: "give the output of task-org ca to task-org context update NAME --ca-file, or as TASKORG_CA_FILE; list the peer's names in api.hosts",
      });
    if (cause.code === 'EACCES')
      return new TaskOrgError('unreachable', `no permission to use ${where}`, {
        cause,
        hint: 'run as the user the peer runs as, or with sudo',
      });
    if (options.socketPath && !existsSync(options.socketPath)) {
      return new TaskOrgError('unreachable', `no peer is running here (${where} is not there)`, {
        cause,
        hint: 'start one with task-org-peer, or name its data directory with --data-dir or TASKORG_DATA_DIR',
      });
    }
    return new TaskOrgError(
      'unreachable',
      `the peer at ${where} does not answer (${cause.code === 'ECONNREFUSED' ? 'nothing listens there' : (cause.code ?? cause.message)})`,
      { cause, hint: 'start it with task-org-peer, or name another with --host or TASKORG_HOST' },
    );
  }

  async json<T>(method: string, path: string, body?: unknown, signal?: AbortSignal): Promise<T> {
    const headers: Record<string, string> = body === undefined ? {} : { 'content-type': 'application/json' };
    const response = await this.open(
      method,
      path,
      headers,
      body === undefined ? undefined : JSON.stringify(body),
      signal,
    );
    const timer = setTimeout(
      () => response.destroy(new TaskOrgError('timeout', 'the peer did not finish its answer')),
      ANSWER_TIMEOUT_MS,
    );
    const text = await readAll(response).finally(() => clearTimeout(timer));
    if ((response.statusCode ?? 500) >= 400) throw errorOf(text, response.statusCode ?? 500);
    try {
      return JSON.parse(text) as T;
    } catch (cause) {
      throw new TaskOrgError('internal', 'what answered there is no task-org peer', {
        cause,
        hint: 'see --host and TASKORG_HOST',
      });
    }
  }

  get<T>(path: string, signal?: AbortSignal): Promise<T> {
    return this.json<T>('GET', path, undefined, signal);
  }

  /** A streaming answer; throws the peer's error when it is one. */
  async stream(
    method: string,
    path: string,
    headers: Record<string, string> = {},
    body?: AsyncIterable<Uint8Array> | string,
    signal?: AbortSignal,
  ): Promise<IncomingMessage> {
    const response = await this.open(method, path, headers, body, signal);
    if ((response.statusCode ?? 500) >= 400) throw errorOf(await readAll(response), response.statusCode ?? 500);
    return response;
  }
}

function errorOf(text: string, status: number): TaskOrgError {
  try {
    const { error } = JSON.parse(text) as {
      error: { code: ErrorCode; kind?: string; message: string; hint?: string; details?: FieldIssue[] };
    };
    return new TaskOrgError(error.code, error.message, {
      kind: knownKind(error.kind),
      ...(error.hint === undefined ? {} : { hint: error.hint }),
      details: error.details ?? [],
    });
  } catch {
    return new TaskOrgError('internal', `the peer answered with status ${status}: ${text.slice(0, 200)}`);
  }
}
