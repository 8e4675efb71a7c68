import { encode } from '@ipld/dag-cbor';
import { type Static, Type } from 'typebox';
import type { SnapshotPoint } from '#core/consensus/types.ts';
import type { Catalog, StatePut } from '#core/state/types.ts';
import { decodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { frame, splitFrames } from '#model/framing.ts';
import { logIndex } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { checker, OptionalEpochId, IndexSchema, TermSchema } from '#model/record-schemas.ts';
import { checkStatePair, KERNEL_CATALOG } from '#core/state/catalog.ts';
import { MembershipSchema } from '#model/message-schemas.ts';

// Wire format of a snapshot of the replicated state: dag-cbor parts, each `u32 length | bytes`. First {h: header}, then
// {p: [[key, value], ...]}. The decoder validates the whole snapshot before it returns any of it.

const PAIRS_PER_PART = 64;
const MAX_PART_BYTES = LIMITS.rpcFrameBytes * 8;

export interface SnapshotHeader extends SnapshotPoint {
  /** Identifies the log's history after a forced recovery; otherwise absent. */
  readonly epoch?: string;
}
export interface ReceivedSnapshot extends SnapshotHeader {
  readonly pairs: StatePut[];
}

const Header = Type.Object({
  index: IndexSchema,
  term: TermSchema,
  membership: Type.Object(MembershipSchema.properties),
  epoch: OptionalEpochId,
});
const checkHeader = checker(Header);

export function* encodeSnapshot(header: SnapshotHeader, pairs: readonly StatePut[]): Generator<Uint8Array> {
  yield frame(encode({ h: header }));
  for (let i = 0; i < pairs.length; i += PAIRS_PER_PART)
    yield frame(encode({ p: pairs.slice(i, i + PAIRS_PER_PART).map((p) => [p.key, p.value]) }));
}

/** Throws refused | too_large if the stream is truncated or malformed, or has an unknown or invalid record. */
export async function decodeSnapshot(
  source: AsyncIterable<Uint8Array>,
  catalog = KERNEL_CATALOG,
): Promise<ReceivedSnapshot> {
  let header: Static<typeof Header> | undefined;
  const pairs: StatePut[] = [];
  for await (const { body: bytes } of splitFrames(source, { prefixBytes: 0, maxBodyBytes: MAX_PART_BYTES })) {
    const decoded = decodeCbor(bytes, MAX_PART_BYTES);
    if (!decoded.ok) throw refused(decoded.error);
    const { h, p } = (typeof decoded.value === 'object' ? (decoded.value ?? {}) : {}) as { h?: unknown; p?: unknown };
    if (header === undefined) {
      const checked = checkHeader(h, bytes.length);
      if (!checked.ok) throw refused(`its header: ${checked.error}`);
      header = checked.value;
    } else if (!Array.isArray(p)) throw refused('a part holds no records');
    else for (const pair of p) pairs.push(checkedPair(pair, catalog));
  }
  if (header === undefined) throw refused('it is empty');
  return { ...header, index: logIndex(header.index), pairs };
}

function checkedPair(pair: unknown, catalog: Catalog): StatePut {
  const [key, value] = Array.isArray(pair) ? (pair as unknown[]) : [];
  const checked = checkStatePair(key, value, catalog);
  if (!checked.ok) throw refused(checked.error);
  return checked.value;
}

const refused = (why: string): TaskOrgError =>
  new TaskOrgError('refused', `the snapshot offered cannot be used: ${why}`, { retryable: true });
