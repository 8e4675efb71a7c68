import { mkdirSync, mkdtempSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, it } from 'vitest';
import type { Shareable } from '#features/applications/adopt/plan/bind-fates.ts';
import type { OtherUser } from '#features/applications/adopt/plan/other-users.ts';
import { type Batch, planSharing } from '#features/applications/adopt/plan/shared-folders.ts';

const root = realpathSync(mkdtempSync(join(tmpdir(), 'task-org-shared-')));
afterAll(() => rmSync(root, { recursive: true }));
for (const folder of ['media/tv', 'media/new', 'books', 'apps/shop'])
  mkdirSync(join(root, folder), { recursive: true });
writeFileSync(join(root, 'books/metadata.db'), '');

const other = (path: string, fields: Partial<OtherUser> = {}): OtherUser => ({
  who: 'the container c',
  project: 'other',
  realPath: join(root, path),
  isWritten: true,
  isRunning: true,
  ...fields,
});

/** Returns `FOLDER:SUBPATH` for the project's one mount, or the obstacle. */
async function share(path: string, others: OtherUser[], fields: Partial<Shareable> = {}, more: object = {}) {
  const realPath = join(root, path);
  const flags = { isWritten: true, isOnNetwork: false, isPerMachine: false };
  const mount: Shareable = { path: realPath, storedAs: realPath, realPath, kind: 'directory', ...flags, ...fields };
  const sharing = await planSharing([mount], {
    own: [{ project: 'shop', realPath, isWritten: mount.isWritten, volume: mount.dockerVolume }],
    others,
    batch: { projects: ['shop'], folders: [] },
    roomBytes: 100,
    isSupported: true,
    measure: async () => ({ files: 1, bytes: 60, recentFiles: 0, recentBytes: 0 }),
    nameFor: async (folder) => folder.dockerVolume ?? folder.path.slice(root.length + 1),
    ...more,
  });
  const found = sharing.get(realPath);
  return found && ('link' in found ? `${found.link.folder}:${found.link.subPath}` : found.obstacle);
}

describe('a shared folder', () => {
  it('is the outermost folder that the projects mount, whichever is adopted', async () => {
    expect(await share('media/tv', [other('media')], { isWritten: false })).toBe('media:tv');
    expect(await share('media', [other('media/new')])).toBe('media:');
  });

  it('is a volume that a project without containers names', async () => {
    const down = other('', { realPath: '', volume: 'covers', isRunning: false });
    expect(await share('media', [down], { dockerVolume: 'covers' })).toBe('covers:');
    expect(await share('media', [down], { dockerVolume: 'covers', chosen: 'replicated' })).toBeUndefined();
  });

  it.each<[string, string, OtherUser, Partial<Shareable>?]>([
    ['that all only read', 'media', other('media', { isWritten: false }), { isWritten: false }],
    ['beside that of another project', 'media/tv', other('media/new')],
    ['below a tool', 'apps/shop', other('apps')],
    ['that the user has pinned', 'media', other('media'), { chosen: 'pinned' }],
  ])('is no folder %s', async (_, path, user, fields) => expect(await share(path, [user], fields)).toBeUndefined());

  it('is planned once for all projects of a command, and its space counts', async () => {
    const batch: Batch = { projects: ['shop', 'other'], folders: [] };
    await share('media', [other('media/new')], {}, { batch });
    expect(await share('media/new', [], {}, { batch })).toBe('media:new');
    expect(await share('books', [other('books')], {}, { batch })).toContain('there is no space');
    expect(batch.folders).toHaveLength(1);
  });

  it('stays on the machine if a task writes to it, or if Docker would open a database through a live folder', async () => {
    expect(await share('media', [other('media', { isTask: true })])).toBe('other is in the cluster already');
    expect(await share('books', [other('books')])).toContain('adopt them together with --all');
    expect(await share('books', [other('books')], {}, { batch: { projects: ['other'], folders: [] } })).toBe('books:');
  });
});
