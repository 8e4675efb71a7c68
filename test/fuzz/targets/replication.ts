import { crc32 } from 'node:zlib';
import type { ToCopy } from '#features/data/replication/core/messages.ts';
import {
  DamagedCopy,
  decodeHeader,
  decodeMarks,
  decodeSummary,
  encodeHeader,
  encodeSummary,
} from '#features/data/replication/server/copy-layout.ts';
import { decodeFromCopy, decodeToCopy, encodeFromCopy, encodeToCopy } from '#features/data/replication/server/wire.ts';
import { readSlowest } from '#features/data/replication/service/fsync-cost.ts';
import { METHODS } from '#features/data/replication/service/remote.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { FuzzFailure, type FuzzTarget, LIMIT_MS, sameValue } from '../target.ts';

const common = { weight: 1, maxBytes: 300 * 1024, limitMs: LIMIT_MS };
const bodyOf = (frame: Buffer): Buffer => frame.subarray(4);

function stream<T>(
  name: string,
  samples: readonly T[],
  encode: (message: T) => Buffer,
  decode: (body: Uint8Array) => T,
): FuzzTarget {
  return {
    ...common,
    name,
    grammar: 'bytes',
    seeds: samples.map((sample) => bodyOf(encode(sample))),
    decode: (bytes) => {
      const message = decode(bytes);
      if (JSON.stringify(decode(bodyOf(encode(message)))) !== JSON.stringify(message))
        throw new FuzzFailure('a message changes when it is sent again');
      return 'accepted';
    },
  };
}

const TO_COPY: ToCopy[] = [
  { type: 'hello', term: 3 },
  { type: 'marks', marks: [[1, 7]] },
  { type: 'write', offset: 4096, length: 4096, period: 7, data: new Uint8Array(4096) },
  { type: 'write', offset: 4096, length: 8192, period: 7, data: undefined },
  { type: 'flush', period: 7, checkpoint: 6, confirmed: 6 },
  { type: 'hello', term: 3, recoversFrom: 6 },
  { type: 'write', offset: 4096, length: 4096, period: 7, data: new Uint8Array(4096), checksums: new Uint8Array(4) },
  { type: 'flush', period: 0, checkpoint: 0, confirmed: 0, bookmark: { extent: 3, period: 6 } },
  { type: 'set-aside' },
  { type: 'read', piece: 9 },
];

const header: FuzzTarget = {
  ...common,
  name: 'volume-header',
  grammar: 'bytes',
  seeds: [undefined, { sequence: 3, summaryFile: 1, summaryCrc: 7, isClosed: true }].map((seal) =>
    encodeHeader(
      { term: 1, period: 2, checkpoint: 2, confirmed: 1, bookmark: { extent: 3, period: 2 } },
      seal,
    ).subarray(0, 96),
  ),
  decode: (bytes) => {
    const found = decodeHeader(bytes);
    if (found === undefined) return 'refused';
    if (!sameValue(decodeHeader(encodeHeader(found.header, found.seal))?.header, found.header))
      throw new FuzzFailure('a header changes when it is saved again');
    return 'accepted';
  },
};

const sideFiles: FuzzTarget = {
  ...common,
  name: 'volume-side-files',
  grammar: 'bytes',
  seeds: [encodeSummary({ imageBytes: 8192, checksumsBytes: 8, extents: [{ extent: 0, crc: 0, period: 5 }] })],
  decode: (bytes) => {
    try {
      decodeSummary(Buffer.from(bytes), crc32(bytes));
      decodeMarks(Buffer.from(bytes));
      return 'accepted';
    } catch (error) {
      if (error instanceof DamagedCopy) return 'refused';
      throw error;
    }
  },
};

const requests: FuzzTarget = {
  ...common,
  name: 'volume-requests',
  grammar: 'cbor',
  seeds: [
    { set: 'db.0', id: '0'.repeat(32), term: 2 },
    { set: 'db.0', policy: { copies: 2, minCopies: 1 } },
    { port: 7423, key: '0'.repeat(64) },
  ].map(encodeCbor),
  decode: (bytes) => {
    const value = readMessage(bytes, (decoded) => ({ ok: true, value: decoded }), 'a request');
    const isValid = Object.values(METHODS).some(({ question, answer }) => question(value).ok || answer(value).ok);
    return isValid ? 'accepted' : 'refused';
  },
};

const slowestPath: FuzzTarget = {
  ...common,
  name: 'volume-slowest-path',
  grammar: 'cbor',
  seeds: [encodeCbor([{ to: 'peer', ms: 24.5, isRelayed: true }])],
  decode: (bytes) => (readSlowest(bytes).length <= 1 ? 'accepted' : 'refused'),
};

export const replicationTargets = (): FuzzTarget[] => [
  stream('volume-to-copy', TO_COPY, encodeToCopy, decodeToCopy),
  stream(
    'volume-from-copy',
    [
      { type: 'state', period: 7, checkpoint: 6, confirmed: 6, changed: [[1, 7]] },
      { type: 'state', period: 7, checkpoint: 6, confirmed: 6, changed: [[1, 7]], isSurvivor: true },
      {
        type: 'state',
        period: 0,
        checkpoint: 0,
        confirmed: 0,
        changed: [[1, 7]],
        bookmark: { extent: 3, period: 6 },
      },
      { type: 'flushed', count: 2 },
      { type: 'digest', piece: 9, hash: 'abc', isDamaged: true },
    ],
    encodeFromCopy,
    decodeFromCopy,
  ),
  header,
  slowestPath,
  sideFiles,
  requests,
];
