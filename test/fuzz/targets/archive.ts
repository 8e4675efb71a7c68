import { Readable } from 'node:stream';
import { checksumOf, END_BYTES, paddingAfter } from '#model/tar.ts';
import { type Packable, storedBytesOf, tarHeader } from '#services/archive/tar-header.ts';
import { readTar } from '#services/archive/tar-reader.ts';
import { FuzzFailure, type FuzzTarget, LIMIT_MS, type Verdict } from '../target.ts';

// Archives that users import and upload.

const FILE: Packable = {
  path: 'f',
  kind: 'file',
  sizeBytes: 3,
  mode: 0o644,
  modifiedAt: 0,
  uid: 0,
  gid: 0,
  target: '',
};

function entry(fields: Partial<Packable>, content = ''): Buffer {
  const file = { ...FILE, ...fields };
  const length = storedBytesOf(file);
  return Buffer.concat([tarHeader(file), Buffer.from(content.padEnd(length, 'x')), paddingAfter(length)]);
}

/** `KEY=VALUE` lines as the pax header of the next entry. */
export function paxHeader(lines: readonly string[]): Buffer {
  const records = lines.map((line) => `${String(line.length + 10).padStart(8, '0')} ${line}\n`).join('');
  return withChecksums(entry({ sizeBytes: Buffer.byteLength(records) }, records).fill('x', 156, 157));
}

/** Corrects every block that looks like a header, so that mutations reach what lies behind the checksum. */
export function withChecksums(body: Uint8Array): Buffer {
  const bytes = Buffer.from(body);
  for (let at = 0; at + 512 <= bytes.length; at += 512)
    if (bytes.toString('latin1', at + 257, at + 262) === 'ustar')
      bytes.write(
        `${checksumOf(bytes.subarray(at, at + 512))
          .toString(8)
          .padStart(6, '0')}\0 `,
        at + 148,
      );
  return bytes;
}

async function decode(archive: Uint8Array): Promise<Verdict> {
  let total = 0;
  for await (const { sizeBytes, content, mtime } of readTar(Readable.from([archive, Buffer.alloc(END_BYTES)]))) {
    if (!Number.isSafeInteger(sizeBytes) || Number.isNaN(mtime.getTime())) throw new FuzzFailure('a number is invalid');
    let end = 0;
    for await (const { offset, bytes } of content) {
      if (offset < end || offset + bytes.length > sizeBytes) throw new FuzzFailure('data lies outside its file');
      end = offset + bytes.length;
      total += bytes.length;
    }
  }
  if (total > archive.length + END_BYTES) throw new FuzzFailure('more data came out than went in');
  return 'accepted';
}

const extents = Array.from({ length: 6 }, (_, i) => ({ offset: 4096 * i, length: 512 }));
const common = { weight: 2, maxBytes: 1024 * 1024, limitMs: LIMIT_MS };
const MAPPED = entry({ sizeBytes: 515 }, '1\n4096\n3\n'.padEnd(512, '\0'));
const SPARSE_1 = ['GNU.sparse.major=1', 'GNU.sparse.realsize=9000', 'GNU.sparse.name=real'];
const SPARSE_0 = ['GNU.sparse.size=9000', 'GNU.sparse.offset=512', 'GNU.sparse.numbytes=515', 'mtime=-1.5', 'uid=7'];

export const archiveTargets = (): FuzzTarget[] => [
  {
    ...common,
    name: 'tar-archive',
    grammar: 'bytes',
    seeds: [
      Buffer.concat([
        entry({ xattrs: [{ name: 'user.a=b', value: Uint8Array.of(0, 255) }] }),
        entry({ hardLinkTo: 'f' }),
      ]),
      entry({ path: 'long'.repeat(40), sizeBytes: 2 ** 40, extents }),
      Buffer.concat([paxHeader(SPARSE_1), MAPPED]),
    ],
    seal: { wrap: withChecksums, open: (sealed) => sealed },
    decode,
  },
  {
    ...common,
    name: 'tar-pax-records',
    grammar: 'text',
    words: [
      'size=',
      'path=',
      'GNU.sparse.map=0,512,1024,3',
      'SCHILY.xattr.user.%3D=',
      '9007199254740993',
      '-1',
      '1e99',
    ],
    seeds: [SPARSE_0, SPARSE_1].map((lines) => Buffer.from(lines.join('\n'))),
    decode: (bytes) => decode(Buffer.concat([paxHeader(Buffer.from(bytes).toString().split('\n')), MAPPED])),
  },
];
