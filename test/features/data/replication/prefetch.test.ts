import { randomBytes } from 'node:crypto';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { copyDir } from '#features/data/replication/server/copy-layout.ts';
import { prefetchCopiesOf } from '#features/data/replication/service/prefetch-copies.ts';
import { dataSetOf } from '#model/backups.ts';
import { overwrite } from '#test/fixtures/overwrite.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

vi.mock('#storage/snapshots/system-calls.ts', { spy: true });

const [set, id] = [dataSetOf('db', 0), 'a'.repeat(32)];
const request = { set, id, record: { checkpoint: 1, inSync: ['a', 'b'] } };

/** An open copy with 8 KiB, and a hole of 1 MiB before that. */
async function openCopy() {
  const { CopyOpener } = await import('#features/data/replication/server/copy-opener.ts');
  const { dropCache } = await import('#storage/snapshots/system-calls.ts');
  const root = mkdtempSync(join(tmpdir(), 'task-org-prefetch-'));
  onTestFinished(() => rmSync(root, { recursive: true }));
  const opener = new CopyOpener(root);
  const files = await opener.asPrimary({ ...request, mode: 'create' } as never);
  await files.saveMarks([[0, 1]]);
  const write = () => files.write({ offset: 2 ** 20, length: 8192, period: 1, data: randomBytes(8192) });
  write();
  /** Resolves with the number of files whose cache was dropped. */
  const takeOver = async () => {
    files.close();
    vi.mocked(dropCache).mockClear();
    (await opener.asPrimary({ ...request, mode: 'mount' } as never)).close();
    return vi.mocked(dropCache).mock.calls.length;
  };
  return { dir: copyDir(root, id), files, write, takeOver, prefetch: () => opener.prefetch(id) };
}

describe.skipIf(lacks('linux'))('a prefetch', () => {
  test('changes no file, skips holes, and leaves the image cached for the takeover', async () => {
    const { dir, files, prefetch, takeOver } = await openCopy();
    const contents = () => readdirSync(dir).map((name) => readFileSync(join(dir, name), 'hex'));
    const before = contents();
    await prefetch();
    expect(contents()).toEqual(before);
    expect(files.memory.prefetch?.bytes).toBe(8192);
    expect(await takeOver()).toBe(3);
  });

  test('does not count once the primary has written again', async () => {
    const { prefetch, write, takeOver } = await openCopy();
    await prefetch();
    write();
    expect(await takeOver()).toBe(4);
  });

  test('does not hide damage to the latest writes', async () => {
    const { dir, prefetch, takeOver } = await openCopy();
    overwrite(join(dir, 'image'), 2 ** 20, 'damage');
    await prefetch();
    await expect(takeOver()).rejects.toThrow('blocks that were written last are damaged');
  });
});

test('a machine prefetches a few of the copies that it has in sync with a dead primary', () => {
  const volume = (id: string, primary: string, other: string) =>
    [id, { id, primary, inSync: [primary, other] }] as const;
  const ours = ['1', '2', '3', '4', '5'].map((id) => volume(id, 'dead', 'self'));
  const all = new Map([volume('alive', 'other', 'self'), volume('elsewhere', 'dead', 'other'), ...ours]);
  vi.spyOn(replicatedVolumes, 'all').mockReturnValueOnce(all as never);
  const call = vi.fn(async () => {});
  prefetchCopiesOf({ driver: { peer: { self: 'self', state: () => ({}) } }, link: { call } } as never, 'dead' as never);
  expect(call.mock.calls).toEqual(['1', '2', '3', '4'].map((id) => ['prefetch', { id }]));
});
