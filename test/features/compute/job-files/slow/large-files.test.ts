import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { mkdirSync, mkdtempSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { PassThrough, Readable } from 'node:stream';
import { afterAll, expect, test } from 'vitest';
import { buildTar } from '#chaos/scenario/hosts/image.ts';
import type { FeatureContext } from '#features/context.ts';
import { openLargeFiles } from '#features/compute/job-files/service/large-files.ts';
import { createSnapshots } from '#features/compute/job-files/service/snapshots.ts';
import { unpackUpload } from '#features/compute/job-files/service/unpack-upload.ts';
import type { StoredContents } from '#ports/data-trees.ts';
import { unpackFiles } from '#services/archive/unpack.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import { inScratch } from '#storage/blobs/scratch.ts';
import type { BlobUser } from '#storage/blobs/types.ts';
import { openDirectoryTrees } from '#storage/snapshots/directory-trees.ts';

const parent = mkdtempSync(join(tmpdir(), 'task-org-large-'));
afterAll(() => rmSync(parent, { recursive: true }));
const { signal } = new AbortController();
const dataKeys = [randomBytes(32)];
const newDir = (): string => mkdtempSync(join(parent, 'd-'));
const newStore = (quotaBytes: number | null = null) => ({ dir: newDir(), dataKeys, quotaBytes, ballastBytes: null });
const ONE_FILE = buildTar([{ kind: 'file', path: 'large', mode: 0o644, data: randomBytes(12_000_000) }]);

function inPieces(archive: Uint8Array): Readable {
  const PIECE_BYTES = 70_001;
  const count = Math.ceil(archive.length / PIECE_BYTES);
  return Readable.from(
    Array.from({ length: count }, (_, i) => archive.subarray(i * PIECE_BYTES, (i + 1) * PIECE_BYTES)),
  );
}

test('an upload gives the snapshot of its unpacked files, without writing the large ones', async () => {
  const source = newDir();
  const sizes = { large: 11_000_000, twoBlocks: 2 * 1020 * 1024, least: 1024 ** 2, medium: 500_000, replaced: 2e6 };
  for (const [name, size] of Object.entries(sizes)) writeFileSync(join(source, name), randomBytes(size));
  const script = `ln large linked; ln replaced kept; cp medium sparse; truncate -s 9M sparse; tar -cSf ../all.tar *
    rm replaced; echo small >replaced; tar -rf ../all.tar replaced; cat ../all.tar`;
  const archive = execFileSync('sh', ['-ec', script], { cwd: source, maxBuffer: 1e8 });

  /** Each has its own store, so the restore shows that this one has all chunks. */
  async function snapshotOf(path: string, chunks: ReturnType<typeof newStore>, stored?: StoredContents) {
    execFileSync('touch', ['-d', '@1', path]);
    const trees = openDirectoryTrees({ dir: newDir(), chunks, captures: 1, restorers: 1 });
    try {
      const { root } = await trees.capture(
        { set: 'a', parts: [{ name: 'work', path }], previous: null, stored },
        signal,
      );
      const restored = newDir();
      await trees.restore(root, [{ name: 'work', path: restored }], signal);
      execFileSync('diff', ['-r', source, restored]);
      return root;
    } finally {
      await trees.close();
    }
  }
  const [plain, diverted, chunks] = [newDir(), newDir(), newStore()];
  await unpackFiles(inPieces(archive), plain, { owner: 'self' }, signal);
  const stored = await unpackUpload(
    inPieces(archive),
    diverted,
    openLargeFiles(chunks, () => {}, signal),
    signal,
  );
  expect(statSync(join(diverted, 'large')).blocks * 512).toBeLessThan(sizes.large / 10);
  expect(await snapshotOf(diverted, chunks, stored)).toBe(await snapshotOf(plain, newStore()));
});

test.for([
  ['breaks off', ONE_FILE.subarray(0, 5_000_000), null, 'invalid_input'],
  ['exceeds the quota early', ONE_FILE, 1_000_000, 'disk_full'],
  ['exceeds the quota at its end', ONE_FILE, 11_900_000, 'disk_full'],
] as const)('an upload that %s is refused', async ([, archive, quotaBytes, code]) => {
  const chunks = newStore(quotaBytes);
  const large = openLargeFiles(chunks, () => {}, signal);
  await expect(unpackUpload(inPieces(archive), newDir(), large, signal)).rejects.toMatchObject({ code });
  expect(readdirSync(join(chunks.dir, 'write'))).toEqual([]);
});

test('the chunks of a stalled upload are kept until its client is gone', async () => {
  const [dataDir, users] = [newDir(), [] as BlobUser[]];
  const scratch = join(dataDir, 'scratch');
  mkdirSync(scratch);
  const blobs: Partial<AgentBlobs> = {
    chunkOptions: newStore(),
    register: (user) => void users.push(user),
    inScratch: (names, work) => inScratch(scratch, names, work),
  };
  const snapshots = createSnapshots({ driver: {}, dataDir } as FeatureContext, blobs as AgentBlobs);
  const body = new PassThrough();
  body.write(ONE_FILE.subarray(0, 5_000_000));
  const upload = snapshots.storeArchive(body, signal);
  const kept = () => users.flatMap((user) => user.chunks?.() ?? []);
  await expect.poll(() => kept().length).toBeGreaterThan(0);
  body.destroy(new Error('the client is gone'));
  await expect(upload).rejects.toMatchObject({ code: 'invalid_input' });
  expect({ kept: kept(), scratch: readdirSync(scratch), isCollected: users[0]?.inUse() }).toEqual({
    kept: [],
    scratch: [],
    isCollected: true,
  });
});
