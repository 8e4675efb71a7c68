import { expect, it } from 'vitest';
import { findSavedPath } from '#features/data/offsite/restore/paths.ts';
import {
  expectSameImages,
  planRestore,
  type SavedTask,
  selectStack,
  selectTasks,
} from '#features/data/offsite/restore/plan.ts';
import { chunkId } from '#model/backups.ts';
import { undoCommand } from '#terminal/replaced-data.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { wallMs } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { locate } from '#model/data-paths.ts';

function task(name: string, fields: object = {}) {
  const parsed = parseTaskDocument({ name, image: 'db:1', volumes: ['data:/data'], ...fields });
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  const { spec } = parsed;
  const slots = Array.from({ length: spec.backup === undefined ? 0 : spec.replicas }, (_, slot) => slot);
  const data = slots.map((slot) => ({ slot, root: chunkId(`r${slot}`), at: wallMs(1), files: 1, sizeBytes: 1 }));
  return { spec, data, imageVolumes: [] };
}
const plan = (saved: SavedTask[], names: string[], living: Parameters<typeof planRestore>[1]) =>
  planRestore(selectTasks(saved, names), living, () => ['volume/data'], undefined);

it('restores the slots that the snapshot has, and says what differs without showing values', () => {
  const now = task('db', { image: 'db:2', replicas: 3, env: { PASSWORD: 'new-secret' } });
  const { sets, missing, warnings } = plan([task('db', { replicas: 2 }), task('web')], ['db', 'web', 'db.1'], [now]);
  expect([sets.map(({ set }) => set), missing]).toEqual([['db.0', 'db.1', 'web.0'], ['web']]);
  expect(warnings).toEqual([
    "db keeps its present definition; the snapshot's differs in env, image, replicas",
    'db ran db:1 then, and runs db:2 now',
    'the snapshot has no data of db.2, which stays as it is',
  ]);
});

it.each([
  ['lacks the volume logs', task('db', { volumes: ['data:/data', 'logs:/logs'] })],
  ['lacks the volume image-new', { ...task('db'), imageVolumes: [imageVolumeAt('/new')] }],
  ['no backups of its own', task('db', { backup: 'off' })],
])('refuses data that does not fit the task: %s', (reason, now) => {
  expect(() => plan([task('db')], ['db'], [now])).toThrow(reason);
});

it("does not give a stack's data to another image, or to another version of its tag", () => {
  const pinned = (fingerprint: string) => ({ ...task('s-db', { stack: 's' }), pins: [{ fingerprint }] as never });
  const then = selectStack([pinned('a')], 's');
  for (const now of [pinned('b'), task('s-db', { stack: 's', image: 'db:2' })])
    expect(() => expectSameImages(then, [now])).toThrow('ran another image');
  for (const living of [[pinned('a')], [task('s-db', { stack: 's' })], []]) expectSameImages(then, living);
});

it('does not give a volume of a stack a second holder', () => {
  const [then, now] = [task('s-old', { stack: 's' }), task('s-new', { stack: 's' })];
  expect(() => planRestore(selectStack([then], 's'), [now], () => ['volume/data'], 's')).toThrow('has moved');
});

it("finds a path in a group owner's data, and in a volume that an image declares", async () => {
  const [owner, member] = [task('owner'), task('app', { group: 'owner' })];
  const own = `volume/task-org.members/app.0/${imageVolumeAt('/data/own').name}`;
  const paths = ['volume/data/x', own, `${own}/x`];
  const has = async (_data: unknown, path: string) => paths.includes(path);
  const find = async (path: string) => (await findSavedPath([owner, member], { task: 'app', path }, has)).path;
  expect([await find('/data/x'), await find('/data/own/x')]).toEqual(['volume/data/x', `${own}/x`]);
  await expect(find('/data/y')).rejects.toThrow('has no /data/y');
  await expect(find('/etc/x')).rejects.toThrow('in no volume');
  expect(locate(member, 0, '/data/x').set).toBe('owner.0');
});

it('goes back with one command for a stack only if that leaves its other data alone', () => {
  const items = [
    { set: 'a.0', backup: 'x', former: 'y' },
    { set: 'b.0', backup: 'z' },
  ];
  const undo = (sets: string[]) => undoCommand(items, { name: 's', sets });
  expect(undo(['a.0', 'b.0'])).toBe('task-org restore --stack s --data-only --backup y,z');
  expect(undo(['a.0', 'b.0', 'c.0'])).toBe('task-org restore a.0 --backup y');
});
