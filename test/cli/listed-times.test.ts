import { afterEach, expect, it, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { listFiles } from '#features/data/backup-files/cli.ts';
import { chooseSnapshot, placeOf } from '#features/data/backup-files/cli/place.ts';
import { completedAt } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { SnapshotView } from '#model/snapshot-paths.ts';

const START = Date.UTC(2026, 9, 25, 0, 30);
const snapshots: SnapshotView[] = [
  { id: 'slow', kind: 'backup', at: START + 900, spanMs: 7000, newest: false },
  { id: 'aside', kind: 'branch', at: START + 600, newest: false },
  { id: 'quick', kind: 'backup', at: START + 300, newest: false },
  { id: 'nas@2026-10-25T00:30:00.000Z', kind: 'offsite', at: START, newest: false },
];
const file = { path: 'data/a', kind: 'file', sizeBytes: 1, modifiedAt: START, mode: 0o644, uid: 0, gid: 0 };

function get(path: string): Promise<unknown> {
  if (path.startsWith('/v1/named-volumes')) return Promise.reject(new TaskOrgError('not_found', 'no volume'));
  const versions = snapshots.map((lastSeen) => ({ ...file, backup: lastSeen.id, lastSeen }));
  const items = path.includes('/versions') ? versions : snapshots;
  return Promise.resolve({ set: 'wiki.0', node: null, items, mountPoints: [], warnings: [] });
}

afterEach(() => {
  vi.unstubAllEnvs();
  vi.restoreAllMocks();
});

it("the time in a version's line chooses that version, also in the hour that repeats", async () => {
  vi.stubEnv('TZ', 'Europe/Berlin');
  const client = { get } as ApiClient;
  const stdout = vi.spyOn(process.stdout, 'write').mockReturnValue(true);
  const stderr = vi.spyOn(process.stderr, 'write').mockReturnValue(true);
  await listFiles(client, 'wiki:/data/a', { versions: true, offsite: true });
  const times = stdout.mock.calls.map(([line]) => /\d{4}-\d\d-\d\d \S+/.exec(String(line))?.[0] ?? '');
  const place = await placeOf(client, 'wiki');
  const chosen = times.map((at) => chooseSnapshot(place, { at, offsite: true }, completedAt));
  expect(await Promise.all(chosen)).toEqual(snapshots.map(({ id }) => id));
  expect(stderr).toHaveBeenCalledWith(expect.stringContaining('(2026-10-25 02:30:07.900 +02:00 here)'));
});
