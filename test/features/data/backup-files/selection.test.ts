import { expect, it } from 'vitest';
import { planLive } from '#features/data/backup-files/service/live-plan.ts';
import { type Selected, withoutOverlaps } from '#features/data/backup-files/service/selection.ts';
import { TaskOrgError } from '#model/errors.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const from = (root: string, path: string, exact: string[] = []) =>
  ({ path, exact, source: { root, view: { id: root } } }) as unknown as Selected;

it('restores a path once, and never from two backups', () => {
  const kept = withoutOverlaps([from('1', 'a/b'), from('2', 'ab'), from('1', 'a'), from('1', 'a')]);
  expect(kept.map(({ path }) => path)).toEqual(['ab', 'a']);
  expect(() => withoutOverlaps([from('1', 'a/b'), from('2', 'a')])).toThrow('two different backups');
  expect(() => withoutOverlaps([from('1', 'x', ['x', 'x-wal']), from('2', 'x-wal')])).toThrow('two different backups');
});

/** Adds paths to a running task whose machine refuses `database`, and fails while it writes `unlucky`. */
async function addLive(...paths: string[]) {
  const written: string[] = [];
  const ask = async (_slot: unknown, { path, dryRun }: { path: string; dryRun: boolean }) => {
    if (path === 'database') return undefined;
    if (!dryRun && path === 'unlucky') throw new TaskOrgError('busy', 'the task has moved');
    if (!dryRun) written.push(path);
    return { added: 1, bytes: 1, items: [], kept: [] };
  };
  const ctx = { ...(await recordsApi()).ctx, live: { ask } };
  const slot = { id: 'album.0', task: { spec: { replication: {} } } };
  const selected = paths.map((path) => from('1', path));
  const request = { path: '', backup: '', restart: 'never' } as const;
  const plan = await planLive(ctx as never, slot as never, selected, request, new AbortController().signal);
  return [await plan?.carryOut().then(({ counts }) => counts.added, String), written];
}

it('checks every path before it adds the first, and says how far an interrupted restore came', async () => {
  expect(await addLive('a', 'b')).toEqual([2, ['a', 'b']]);
  expect(await addLive('a', 'database')).toEqual([expect.stringContaining('nothing was changed'), []]);
  expect(await addLive('a', 'unlucky', 'b')).toEqual([expect.stringMatching(/only 1 of the 3 .* has moved/), ['a']]);
});
