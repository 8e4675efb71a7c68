import http, { type IncomingHttpHeaders, type IncomingMessage } from 'node:http';
import https from 'node:https';
import { setTimeout as delay } from 'node:timers/promises';
import { retryAfterMs } from '#model/backoff.ts';
import { parseJson } from '#model/json.ts';
import { readUpTo } from '#model/read-up-to.ts';
import type { RegistryAuth } from './registry-credentials.ts';
import type { RegistryEndpoint } from './registry-endpoints.ts';

// Reads from a registry without the engine (OCI distribution specification; CNCF Distribution, "Token authentication").
// No error quotes an answer, since viewers read them.

const TIMEOUT_MS = 10_000;
const MAX_BODY_BYTES = 4 * 1024 * 1024;
const MAX_REDIRECTS = 3;
const RETRY = { attempts: 3, pauseMs: 200, maxWaitMs: 2000 };
const MANIFEST_TYPES = [
  'oci.image.index.v1',
  'oci.image.manifest.v1',
  'docker.distribution.manifest.list.v2',
  'docker.distribution.manifest.v2',
].map((type) => `application/vnd.${type}+json`);

export class RegistryError extends Error {
  readonly reason: 'unreachable' | 'denied' | 'rate-limited' | 'missing';
  /** Set if the registry wants no further request for now; 0 if it did not say for how long. */
  readonly waitMs: number | undefined;

  constructor(reason: RegistryError['reason'], message: string, waitMs?: number) {
    super(message);
    this.name = 'RegistryError';
    this.reason = reason;
    this.waitMs = waitMs;
  }
}

interface Answer {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly body: Buffer;
}

function expectSuccess(url: URL, answer: Answer): Answer {
  const { status, headers } = answer;
  if (status === 200) return answer;
  const message = `${url.host} answered ${status}`;
  const waitMs = retryAfterMs(headers['retry-after'], Date.now());
  if (status === 429 || waitMs > 0) throw new RegistryError('rate-limited', message, waitMs);
  if (status === 401 || status === 403) throw new RegistryError('denied', message);
  throw new RegistryError(status === 404 && url.pathname.includes('/manifests/') ? 'missing' : 'unreachable', message);
}

/** One repository at one endpoint. Throws RegistryError. */
export class RegistryClient {
  readonly #endpoint: RegistryEndpoint;
  readonly #repository: string;
  readonly #login: () => Promise<RegistryAuth | undefined>;
  readonly #signal: AbortSignal;
  #authorization: string | undefined;

  constructor(
    endpoint: RegistryEndpoint,
    repository: string,
    login: () => Promise<RegistryAuth | undefined>,
    signal: AbortSignal,
  ) {
    this.#endpoint = endpoint;
    this.#repository = repository;
    this.#login = login;
    this.#signal = signal;
  }

  /** `path`: such as `manifests/latest`. The target of a redirect to another origin gets no credentials. */
  async read(method: 'HEAD' | 'GET', path: string): Promise<Answer> {
    let url = new URL(`${this.#endpoint.url}/v2/${this.#repository}/${path}`);
    const { origin } = url;
    for (let redirects = 0; ;) {
      const isOwn = url.origin === origin;
      const authorization = isOwn ? this.#authorization : undefined;
      const headers = { accept: MANIFEST_TYPES.join(', '), ...(authorization && { authorization }) };
      const answer = await this.#send(url, method, headers);
      const { location, 'www-authenticate': challenge = '' } = answer.headers;
      if (answer.status === 401 && isOwn && !authorization) {
        this.#authorization = await this.#authorize(challenge);
        if (this.#authorization) continue;
      }
      if (answer.status < 300 || answer.status >= 400 || !location || redirects++ === MAX_REDIRECTS)
        return expectSuccess(url, answer);
      url = new URL(location, url);
    }
  }

  async #authorize(challenge: string): Promise<string | undefined> {
    const auth = this.#endpoint.isMirror ? undefined : await this.#login();
    const basic = auth?.password && `Basic ${Buffer.from(`${auth.username}:${auth.password}`).toString('base64')}`;
    if (auth?.registrytoken) return `Bearer ${auth.registrytoken}`;
    if (!/^bearer /i.test(challenge)) return basic;
    const parameter = (name: string): string => new RegExp(`\\b${name}="?([^",]*)`, 'i').exec(challenge)?.[1] ?? '';
    const url = new URL(parameter('realm'));
    const query = { service: parameter('service'), scope: `repository:${this.#repository}:pull` };
    let answer: Answer;
    if (auth?.identitytoken) {
      const form = { ...query, grant_type: 'refresh_token', refresh_token: auth.identitytoken, client_id: 'task-org' };
      const headers = { 'content-type': 'application/x-www-form-urlencoded' };
      answer = await this.#send(url, 'POST', headers, String(new URLSearchParams(form)));
    } else {
      for (const [name, value] of Object.entries(query)) url.searchParams.set(name, value);
      answer = await this.#send(url, 'GET', basic ? { authorization: basic } : {});
    }
    const { token, access_token } = Object(parseJson(expectSuccess(url, answer).body.toString()));
    return `Bearer ${token || access_token}`;
  }

  /** Some registries refuse single requests with 429 and a tiny delay. */
  async #send(...request: [url: URL, method: string, headers: Record<string, string>, body?: string]): Promise<Answer> {
    for (let attempt = 1; ; attempt++) {
      const answer = await this.#sendOnce(...request);
      const waitMs = Math.max(retryAfterMs(answer.headers['retry-after'], Date.now()), attempt * RETRY.pauseMs);
      if (answer.status !== 429 || attempt === RETRY.attempts || waitMs > RETRY.maxWaitMs) return answer;
      await delay(waitMs, undefined, { signal: this.#signal });
    }
  }

  async #sendOnce(url: URL, method: string, headers: Record<string, string>, body?: string): Promise<Answer> {
    const { Agent, request } = url.protocol === 'https:' ? https : http;
    if (url.protocol !== 'https:' && !this.#endpoint.isInsecure)
      throw new RegistryError('denied', `the registry refers to ${url.host} without HTTPS`);
    const timeout = AbortSignal.timeout(TIMEOUT_MS);
    const signal = AbortSignal.any([this.#signal, timeout]);
    const agent = new Agent(this.#endpoint.agent);
    try {
      const options = { method, headers: { ...headers, 'user-agent': 'task-org' }, agent, signal };
      const response = await new Promise<IncomingMessage>((resolve, reject) => {
        request(url, options, resolve).on('error', reject).end(body);
      });
      const answer = await readUpTo(response, MAX_BODY_BYTES);
      if (answer.length > MAX_BODY_BYTES) throw new Error();
      return { status: response.statusCode ?? 0, headers: response.headers, body: answer };
    } catch (error) {
      const { code = 'its answer is too large' } = error as NodeJS.ErrnoException;
      throw new RegistryError('unreachable', `${url.host}: ${timeout.aborted ? 'timed out' : code}`);
    } finally {
      agent.destroy();
    }
  }
}
