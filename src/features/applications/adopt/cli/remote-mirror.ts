import { PassThrough } from 'node:stream';
import type { ApiClient } from '#client/api-client.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { Link } from '../copy/link.ts';
import { type Mirror, serveSource } from '../copy/mirror.ts';
import type { FillRequest } from '../schemas.ts';

/** Drives a `Mirror` on the machine that holds the volume, until `ended` aborts. Only this command reads `source`, and no request names it. */
export async function openRemoteMirror(
  client: ApiClient,
  stack: string,
  request: FillRequest,
  source: string,
  ended: AbortSignal,
): Promise<Pick<Mirror, 'copyAhead' | 'finish'>> {
  const input = new PassThrough();
  const route = `/v1/stacks/${stack}/adoption/fill?${new URLSearchParams(request)}`;
  const response = await client.stream('POST', route, { 'content-type': 'application/x-task-org-frames' }, input);
  ended.addEventListener('abort', () => response.destroy());
  const link = new Link({ source: response, write: (bytes) => input.write(bytes) });
  const ask = serveSource(source, ended);
  await unlessAborted(link.exchange(), ended);
  const run = async (pass: string, signal: AbortSignal, onProgress?: (bytes: number) => void): Promise<void> => {
    for (let question = await link.exchange(pass); question.length > 0;) {
      signal.throwIfAborted();
      const { answer, readBytes } = await ask(question);
      onProgress?.(readBytes);
      question = await link.exchange(answer);
    }
  };
  return {
    copyAhead: (signal, onProgress) => run('ahead', signal, onProgress),
    finish: (signal) => run('finish', signal),
  };
}
