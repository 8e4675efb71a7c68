import { Type } from 'typebox';
import { type ChunkId, chunkId } from '../../model/backups.ts';
import { readMessage } from '../../model/cbor.ts';
import { LIMITS } from '../../model/limits.ts';
import { checker } from '../../model/record-schemas.ts';

// The payloads of the chunk transfer methods. The readers throw invalid_input.

const IdList = Type.Array(Type.String({ pattern: '^[a-z0-9]{1,128}$' }), { maxItems: LIMITS.chunkIdsPerCall });
const Ids = checker(IdList);
const FetchedMessage = checker(Type.Object({ bytes: Type.Integer({ minimum: 0 }), left: IdList }));

/** The answer to `chunks.fetch`. `left` lists the chunks that did not arrive. */
export interface Fetched {
  readonly bytes: number;
  readonly left: readonly ChunkId[];
}

export function readFetched(body: Uint8Array): Fetched {
  const { bytes, left } = readMessage(body, FetchedMessage, 'what was fetched', LIMITS.rpcFrameBytes);
  return { bytes, left: left.map(chunkId) };
}

export const idsIn = (payload: Uint8Array): readonly ChunkId[] =>
  readMessage(payload, Ids, 'a list of chunk ids', LIMITS.rpcFrameBytes).map(chunkId);
