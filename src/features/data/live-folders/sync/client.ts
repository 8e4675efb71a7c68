import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound } from '#model/errors.ts';
import type { FlushRequest } from './model.ts';

/**
 * Waits until the synchronized folders of a stack, or of a task's stack, agree with their volumes. Throws if one cannot.
 * Does nothing with a remote peer, or one of an earlier release.
 */
export async function flushFolders(client: ApiClient, request: FlushRequest): Promise<void> {
  if (client.isLocal) await client.json('POST', '/v1/live-folders/flush', request).catch(ignoreNotFound);
}
