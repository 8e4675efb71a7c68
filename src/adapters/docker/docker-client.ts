import Docker from 'dockerode';
import type { Call, EngineApi, Query } from './engine-api.ts';

export interface ClientOptions {
  readonly signal?: AbortSignal | undefined;
  readonly timeoutMs?: number;
  /** As in `Call`. */
  readonly newConnection?: boolean;
  /** Resolve with the response as a stream even where dockerode would buffer it (logs without `follow`). */
  readonly stream?: boolean;
}

interface ModemRequest {
  readonly method: Call['method'];
  /** Ends in `?` if the endpoint takes a query. */
  readonly path: string;
  readonly options?: Readonly<Record<string, unknown>>;
  readonly authconfig?: object;
  readonly isStream?: boolean;
  readonly hijack?: boolean;
  readonly file?: unknown;
}

/**
 * A dockerode client whose requests go through `api`, so that every method has a timeout, can be aborted and rejects with our
 * errors. Cheap: make one per call. dockerode does not escape names. Use `api` itself for uploads, and where the response of a
 * `create` matters: dockerode returns only a handle.
 */
export function dockerClient(api: EngineApi, { signal, stream, ...how }: ClientOptions = {}): Docker {
  const send = async (request: ModemRequest): Promise<unknown> => {
    if (request.file !== undefined) throw new Error(`use EngineApi.upload to send a file to ${request.path}`);
    const call = { ...toCall(request), ...(signal && { signal }), ...how };
    if (request.hijack) return api.hijack(call);
    return request.isStream || stream ? api.stream(call) : api.call(call);
  };
  const dial = (request: ModemRequest, done: (error: unknown, result?: unknown) => void): void => {
    send(request)
      .then((result) => done(null, result))
      .catch(done);
  };
  return new Docker({ modem: { dial } } as Docker.DockerOptions);
}

/**
 * dockerode would send each option in both query and body, which puts a container's environment into the URL and gives `start`
 * a body that the engine refuses. In the Engine API, body fields are capitalised and query parameters are not.
 */
function toCall({ method, path, options = {}, authconfig }: ModemRequest): Call {
  const { authconfig: _auth, abortSignal: _signal, hijack: _hijack, ...parameters } = options;
  const query: Record<string, unknown> = {};
  const body: Record<string, unknown> = {};
  for (const [name, value] of Object.entries(parameters))
    if (value !== undefined) (/^[A-Z]/.test(name) ? body : query)[name] = value;
  return { method, path: path.replace(/\?$/, ''), query: query as Query, body, registryAuth: authconfig };
}
