import type { ApiClient } from '#client/api-client.ts';
import { ignoreNotFound, toTaskOrgError } from '#model/errors.ts';
import { printWarnings } from './output.ts';

/** The body of `POST /v1/live-folders/flush`. */
interface FlushRequest {
  readonly stack?: string;
  readonly task?: string;
  readonly fill?: boolean;
}

/**
 * Waits until the synchronized folders of a stack, or of a task's stack, agree with their volumes. Throws if one cannot.
 * Does nothing with a remote peer, or one of 0.8.0, which lacks the route.
 */
export async function flushFolders(client: ApiClient, request: FlushRequest): Promise<void> {
  if (client.isLocal) await client.json('POST', '/v1/live-folders/flush', request).catch(ignoreNotFound);
}

/** For a command that has done its work, and whose exit code says how that went. */
export const flushOrWarn = (client: ApiClient, request: FlushRequest): Promise<void> =>
  flushFolders(client, request).catch((error: unknown) => printWarnings([toTaskOrgError(error).message]));
