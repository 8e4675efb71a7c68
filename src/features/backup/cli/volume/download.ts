import type { ApiClient } from '../../../../client/api-client.ts';
import { TaskOrgError } from '../../../../model/errors.ts';

/**
 * The bytes of a streamed answer about a backup. The peer aborts an answer that fails midway, which carries no reason. A second
 * request gets it, because the peer then knows of the damaged chunk before it begins to send.
 */
export async function* download(client: ApiClient, path: string): AsyncGenerator<Uint8Array> {
  const response = await client.stream('GET', path);
  try {
    yield* response as AsyncIterable<Uint8Array>;
  } catch (cause) {
    (await client.stream('GET', path)).destroy();
    throw new TaskOrgError('unreachable', 'the transfer was interrupted before its end', {
      cause,
      hint: 'run the command again',
    });
  }
}
