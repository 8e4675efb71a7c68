import { PEER_HEADER } from '#model/wire.ts';
import type { ErrorView } from '#services/api/schemas.ts';
import { decodeFrames, errorOfFrame, FRAME, type StreamFrame } from '#services/remote/stream-frames.ts';
import { loseSession, sessionToken } from './session.ts';

export const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

/** Template tag for an API path, which escapes the values. */
export const v1 = (parts: TemplateStringsArray, ...values: (string | number)[]): string =>
  `/v1${String.raw(parts, ...values.map(encodeURIComponent))}`;

/** The peer's refusal of a request. */
export class ApiError extends Error {
  readonly view: ErrorView['error'];

  constructor(view: ErrorView['error']) {
    const details = view.details.map((one) => `${one.path}: ${one.message}`);
    super([view.message, ...details, ...(view.hint ? [`Hint: ${view.hint}`] : [])].join('\n'));
    this.view = view;
  }
}

export const servingPeer = { name: '' };

/** `body` is sent as JSON, unless it is a Blob. Rejects with a message for the user. */
export async function request(method: string, path: string, body?: object, signal?: AbortSignal): Promise<Response> {
  const token = sessionToken();
  // The URL is relative, since a reverse proxy may serve the page below a path.
  const response = await fetch(`.${path}`, {
    method,
    headers: {
      ...(token && { authorization: `Bearer ${token}` }),
      ...(method !== 'GET' && servingPeer.name && { [PEER_HEADER]: encodeURIComponent(servingPeer.name) }),
      ...(body && { 'content-type': body instanceof Blob ? body.type : 'application/json' }),
    },
    body: body instanceof Blob ? body : body ? JSON.stringify(body) : null,
    signal: signal ?? null,
    cache: 'no-store',
  }).catch((cause) => {
    throw new Error('The peer does not answer.', { cause });
  });
  if (response.ok) return response;
  // A used sign-in link says nothing about the current session.
  const isSignIn = method === 'POST' && path === '/v1/session';
  if (response.status === 401 && !isSignIn && token === sessionToken()) loseSession();
  const { error } = (await response.json().catch(() => ({}))) as Partial<ErrorView>;
  if (!error && response.status === 504)
    throw new Error(
      'A proxy stopped waiting for the peer. The work may still go on, so look at its result before you repeat it.',
    );
  if (!error) throw new Error(`The peer answered with status ${response.status}.`);
  throw new ApiError(error);
}

export const call = async <T>(...args: Parameters<typeof request>): Promise<T> => (await request(...args)).json();

export async function* chunksOf({ body }: Response): AsyncGenerator<Uint8Array> {
  if (!body) return;
  const reader = body.getReader();
  for (let part = await reader.read(); !part.done; part = await reader.read()) yield part.value;
}

/** The complete lines of each chunk of an NDJSON answer. */
export async function* jsonLinesOf<T>(response: Response): AsyncGenerator<T[]> {
  const decoder = new TextDecoder();
  let rest = '';
  for await (const chunk of chunksOf(response)) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split('\n');
    rest = lines.pop() ?? '';
    yield lines.map((line) => JSON.parse(line));
  }
}

export async function* framesOf(response: Response): AsyncGenerator<StreamFrame> {
  for await (const frame of decodeFrames(chunksOf(response))) {
    if (frame.kind === FRAME.error) throw errorOfFrame(frame.body);
    yield frame;
  }
}
