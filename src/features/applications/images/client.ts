import { createInterface } from 'node:readline';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import type { BringLine } from './routes.ts';
import type { PullLine, PullRequest, PullResult } from './schemas.ts';

export type { ImageView } from '#services/api/views-images.ts';
export type { RemovalView, ReplicaImage } from './routes-stacks.ts';
export { describeImage, METHOD_BLOCKS, METHOD_DESCRIBE, METHOD_DIRECT, wholeImage } from './service/image-exchange.ts';

export type { PullRequest };

/** Copies an image of the peer's machine to a second one, unless one has it or none can take it, or else to `node`. Throws image_missing. */
export async function copyToSecondMachine(
  client: ApiClient,
  image: string,
  onProgress: OnProgress,
  node?: string,
): Promise<void> {
  const body = JSON.stringify({ image, ...(node === undefined ? { spare: true } : { nodes: [node] }) });
  const response = await client.stream('POST', '/v1/images/bring', { 'content-type': 'application/json' }, body);
  for await (const text of createInterface({ input: response })) {
    const { node, state, words } = JSON.parse(text) as BringLine;
    if (state === 'failed') throw new TaskOrgError('image_missing', `${node}: ${words}`);
    if (state === 'working') onProgress(`${node}: ${words}`);
  }
}

/** Throws image_missing with the registry's reason. */
export async function pullFromRegistry(
  client: ApiClient,
  request: PullRequest,
  onProgress: OnProgress,
): Promise<PullResult> {
  const headers = { 'content-type': 'application/json' };
  const response = await client.stream('POST', '/v1/images/pull', headers, JSON.stringify(request));
  for await (const text of createInterface({ input: response })) {
    const line = JSON.parse(text) as PullLine;
    if (line.state === 'done') return line;
    if (line.state === 'failed') {
      const code = line.code === 'no_runtime' || line.code === 'refused' ? line.code : 'image_missing';
      throw new TaskOrgError(code, line.words, line.hint ? { hint: line.hint } : {});
    }
    onProgress(line.words);
  }
  throw new TaskOrgError('unreachable', `the peer did not finish pulling ${request.image}`);
}
