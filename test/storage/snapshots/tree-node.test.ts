import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { TreeNode, UNSCANNED } from '#storage/snapshots/tree-node.ts';

const narrow = fc.integer({ min: 0, max: 2 ** 32 - 1 });
const wide = fc.maxSafeInteger();
const plain = { noNullPrototype: true };
const stat = fc.record(
  {
    kind: fc.constantFrom('file', 'directory', 'link'),
    ...Object.fromEntries(['mode', 'uid', 'gid', 'links', 'mtimeNs', 'ctimeNs'].map((field) => [field, narrow])),
    ...Object.fromEntries(['size', 'blocks', 'device', 'inode', 'mtime', 'ctime'].map((field) => [field, wide])),
  },
  plain,
);
const offset = fc.oneof(narrow, fc.maxSafeNat());
const piece = fc.record({ length: offset, from: offset, chunk: fc.option(fc.string()) }, plain);
const digest = fc
  .oneof(fc.uint8Array({ minLength: 16, maxLength: 16 }), fc.uint8Array())
  .map((bytes) => Buffer.from(bytes).toString('latin1'));
const content = fc.record(
  { pieces: fc.array(piece, { maxLength: 2 }), digest: fc.option(digest, { nil: undefined }) },
  plain,
);
const entry = fc.record({ stat, content: fc.option(content, { nil: undefined }), leftOut: fc.nat(2) }, plain);

it('returns what was assigned last, whatever is assigned to other nodes', async () => {
  const property = fc.property(fc.array(fc.tuple(entry, entry), { minLength: 5 }), (pairs) => {
    const nodes = pairs.map(([first]) => Object.assign(new TreeNode('', undefined, UNSCANNED), first));
    for (const [i, [, last]] of pairs.entries()) Object.assign(nodes[i] as TreeNode, last);
    expect(nodes.map(({ stat, content, leftOut }) => ({ stat, content, leftOut }))).toEqual(
      pairs.map(([, last]) => last),
    );
    expect(nodes.map(({ pieceCount }) => pieceCount)).toEqual(pairs.map(([, last]) => last.content?.pieces.length));
  });
  await fc.assert(property, { seed: 1, numRuns: 200 });
});

it('gives a packed file and its hard link the chunk that is stored later', () => {
  const file = new TreeNode('file', undefined, UNSCANNED);
  const link = new TreeNode('link', undefined, UNSCANNED);
  const pack = { chunk: '' as ChunkId };
  file.content = { pieces: [{ length: 3, from: 5, chunk: pack.chunk, tag: undefined }], digest: 'd'.repeat(16), pack };
  link.content = file.content;
  pack.chunk = 'stored' as ChunkId;
  for (const node of [file, link]) expect(node.content?.pieces).toEqual([{ length: 3, from: 5, chunk: 'stored' }]);
});
