import { Type } from 'typebox';
import { type ChunkId, chunkId } from '../../model/backups.ts';
import { decodeCbor } from '../../model/cbor.ts';
import { TaskOrgError } from '../../model/errors.ts';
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
  const decoded = decodeCbor(body, LIMITS.rpcFrameBytes);
  const checked = decoded.ok ? FetchedMessage(decoded.value, body.length) : decoded;
  if (!checked.ok) throw new TaskOrgError('invalid_input', `what was fetched: ${checked.error}`);
  return { bytes: checked.value.bytes, left: checked.value.left.map(chunkId) };
}

export function idsIn(payload: Uint8Array): readonly ChunkId[] {
  const decoded = decodeCbor(payload, LIMITS.rpcFrameBytes);
  const checked = decoded.ok ? Ids(decoded.value, payload.length) : decoded;
  if (!checked.ok) throw new TaskOrgError('invalid_input', `a list of chunk ids: ${checked.error}`);
  return checked.value.map(chunkId);
}
