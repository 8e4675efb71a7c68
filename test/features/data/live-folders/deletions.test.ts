import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import type { Folder } from '#features/data/live-folders/model.ts';
import { DeletionGuard } from '#features/data/live-folders/service/deletions.ts';
import { DataGone, findPlace } from '#features/data/live-folders/service/place.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import {
  assign,
  commit,
  type Draft,
  init,
  POLICY,
  remove,
  rootOf,
  story,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';

const WAIT = { timeout: 20_000 };
const PLACE = { holder: 'db', volume: 'data', subPath: '' };

/** The task `db` of the stack `shop` with one backup, and a project whose folders are ordinary directories. */
function bed(...later: readonly Draft[]) {
  const project = mkdtempSync(join(tmpdir(), 'deletions-'));
  onTestFinished(() => rmSync(project, { recursive: true }));
  const file = join(project, 'compose.yaml');
  writeFileSync(file, '');
  const volumes = [{ name: 'data', path: '/data', readOnly: false }];
  const db = submit('db', { stack: 'shop', volumes, backup: { ...POLICY, tiers: DEFAULT_TIERS } });
  const { state } = story(init, db, assign('db', 0, 2, 'a'), commit('db', 0, taken('regular', 2, 1)), ...later);
  Object.assign(state, { cluster: { ...state.cluster, version: 15 } });
  const holds: unknown[] = [];
  const backUpNow = vi.fn(async () => rootOf(`fresh${backUpNow.mock.calls.length}`));
  const readCurrent = vi.fn(async () => ({ ok: true }));
  const propose = async ({ body }: { body: unknown }) => {
    holds.push(body);
    return { ok: true, index: 0, result: { ok: true } };
  };
  const api = {
    driver: { peer: { state: () => state }, propose, readCurrent },
    remote: { expectReplica: () => ({ node: 'a' }) },
    data: { backUpNow },
    clock: { mono: () => performance.now(), wall: Date.now },
    log: { warn: () => {} },
  } as never;
  const deps = {
    fileOf: () => file,
    isStackData: () => true,
    locateVolume: vi.fn(async () => 'db' as string | undefined),
  };
  const folderAt = (name: string): Folder => ({
    directory: join(project, name),
    task: 'db',
    path: '/data',
    stack: 'shop',
    place: PLACE,
    access: { uid: 0, gid: 0, mode: 0o755 },
  });
  /** Fills a folder with files, and returns the function that deletes some through its guard. */
  function guarded(name: string, files: readonly string[]) {
    const folder = folderAt(name);
    const guard = new DeletionGuard(api, folder, deps);
    mkdirSync(folder.directory);
    for (const one of files) writeFileSync(join(folder.directory, one), '');
    return async (...names: readonly string[]): Promise<void> => {
      for (const one of names) {
        await guard.beforeDeletion(one);
        rmSync(join(folder.directory, one));
      }
    };
  }
  return { file, holds, backUpNow, readCurrent, deps, guarded, find: () => findPlace(api, deps, folderAt('data')) };
}

describe('deletions through a live folder', () => {
  test('take no backup for temporary files, and one for a series of others', async () => {
    const { guarded, backUpNow } = bed();
    const temporary = ['.a.swp', '4913', 'a~', 'index.lock', 'tmp_obj_x1', '~$a.docx'];
    const rm = guarded('data', [...temporary, 'a', 'b', 'c']);
    await rm(...temporary);
    expect(backUpNow).not.toHaveBeenCalled();
    await rm('a', 'b');
    expect(backUpNow).toHaveBeenCalledTimes(1);
  });

  test('hold the backup from before the first folder in each folder that is mostly emptied', async () => {
    const { guarded, holds } = bed();
    await guarded('tidied', ['a', 'b', 'c'])('a', 'b');
    await guarded('emptied', ['a', 'b', 'c', 'd', 'e'])('a', 'b', 'c', 'd');
    const hold = { root: rootOf('fresh1'), isEmptied: true, liveFolder: expect.stringMatching(/emptied$/) };
    await expect.poll(() => holds, WAIT).toMatchObject([hold]);
  });

  test('hold the last backup of a stack that is down once its Compose file is gone too', async () => {
    const { guarded, holds, file } = bed(remove('db'));
    await guarded('data', ['a', 'b'])('a');
    rmSync(file);
    await expect.poll(() => holds, WAIT).toMatchObject([{ set: 'db.0', root: rootOf('regular') }]);
  });
});

describe("a live folder's data", () => {
  test('is found in the backups of a stack that is down', async () => {
    const { find, deps } = bed(remove('db'));
    deps.locateVolume.mockResolvedValue('owner');
    expect(await find()).toEqual({ ...PLACE, holder: 'owner' });
  });

  test('counts as deleted only by current records', async () => {
    const { find, deps, readCurrent } = bed(remove('db', true));
    deps.locateVolume.mockResolvedValue(undefined);
    await expect(find()).rejects.toEqual(new DataGone('deleted'));
    readCurrent.mockResolvedValue({ ok: false });
    await expect(find()).rejects.toMatchObject({ code: 'no_quorum' });
  });
});
