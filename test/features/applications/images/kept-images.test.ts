import { tmpdir } from 'node:os';
import { expect, test } from 'vitest';
import { trashedTasks } from '#core/state/trash.ts';
import { createImageSpace } from '#features/applications/images/service/image-space.ts';
import { revisionSpecs } from '#features/applications/rolling-updates/model.ts';
import { TaskOrgError } from '#model/errors.ts';
import { pinnedReference } from '#model/image-pin.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { viewImages } from '#services/api/views-images.ts';
import { desire } from '#test/core/state/fixtures.ts';
import { pin, shop } from '#test/features/applications/stack-updates/shop.ts';
import { keeperOf } from '#test/fixtures/space.ts';

const SIZE = 10;
const SIGNAL = new AbortController().signal;

/** A disk of 100 bytes, with the versions 1 to 6 of a task that runs the last. */
function machine({ otherBytes = 0, built = 0, tagged = 0, isCurrent = true, mayPull = true, running = 0 } = {}) {
  const s = shop({ app: {} });
  s.must(desire('app', 'stopped'));
  const versions = [1, 2, 3, 4, 5, 6];
  for (const version of versions.slice(1)) {
    const { repoDigest, ...local } = pin(version);
    const imagePins = [version === built ? local : { ...local, repoDigest }];
    s.advanceClock(1000);
    s.must({ type: 'task.update', taskId: 'app', spec: { ...s.task('app').spec, imagePins } });
  }
  let images = versions.map((version) => ({
    id: `${version}`,
    references: [pinnedReference('app', pin(version)), `app:v${version}`, ...(version === tagged ? ['mine:1'] : [])],
    sizeBytes: SIZE,
  }));
  const deps = {
    driver: { peer: { state: () => s.state, pending: () => new Map() }, readCurrent: async () => ({ ok: isCurrent }) },
    imageStore: { list: async () => images, find: async (id: string) => images.find((one) => one.id === id)?.id },
    // The engine keeps an image under its digest until it is removed by id.
    catalog: { untag: async (name: string) => (images = images.filter(({ id }) => id !== name)) },
    fetched: {
      load: async () => {},
      noteExisting: () => {},
      markUsed: () => {},
      idleSince: new Map(),
      entries: new Map(images.map(({ id }) => [id, { names: [`app:v${id}`] }])),
    },
    imagesOfContainers: async () => new Set([`${running}`]),
    mayPull,
    keepUnusedMs: 1,
    clock: { mono: () => 0, wall: () => 0 },
    onChanged: () => {},
    log: SILENT_LOG,
  };
  const freeBytes = (): number => 100 - otherBytes - SIZE * images.length;
  const space = createImageSpace(deps as never, keeperOf(100, freeBytes), async () => [tmpdir()]);
  const left = (): number[] => images.map(({ id }) => +id);
  const pull = async (bytes: number): Promise<void> => {
    const cause = new TaskOrgError('disk_full', 'no space left on device');
    if (bytes > freeBytes()) throw new TaskOrgError('image_missing', 'cannot pull', { cause });
  };
  return {
    left,
    /** Version 6 is then only in the trash. */
    moveToTrash: () => {
      const { spec } = s.task('app');
      s.must({ type: 'task.remove', taskId: 'app' });
      s.state.tables.set(trashedTasks.prefix, new Map([['1/app', spec]]));
      images = images.slice(-1);
    },
    pull: (bytes: number) => space.withRoom(SIGNAL, () => pull(bytes)),
    view: () =>
      viewImages(
        [['n1', images.map((one) => ({ ...one, references: one.references.slice(0, 1) }))]],
        [s.task('app').spec],
        revisionSpecs.all(s.state).values(),
      ),
    release: (forAnother: boolean) =>
      (forAnother ? space.withRoom(SIGNAL, async () => {}) : space.keepSpare(SIGNAL)).then(left),
  };
}

test.each([
  ['none while there is room', {}, true, [1, 2, 3, 4, 5, 6]],
  ['the oldest when the disk is short', { otherBytes: 30 }, false, [2, 3, 4, 5, 6]],
  ['one more before a pull', { otherBytes: 30 }, true, [3, 4, 5, 6]],
  ["never the previous one, a local build or the user's", { otherBytes: 99, built: 2, tagged: 3 }, true, [2, 3, 5, 6]],
  ['never one that a container has', { otherBytes: 99, running: 2 }, true, [2, 5, 6]],
  ['none on records that may be outdated', { otherBytes: 99, isCurrent: false }, true, [1, 2, 3, 4, 5, 6]],
])('earlier versions give way: %s', async (_, setting, forAnother, left) => {
  expect(await machine(setting).release(forAnother)).toEqual(left);
});

test('the previous version gives way last, to a pull that has failed, if a registry may supply it again', async () => {
  const m = machine({ otherBytes: 40 });
  await m.pull(35);
  expect(m.left()).toEqual([5, 6]);
  await m.pull(45);
  expect(m.left()).toEqual([6]);
  const offline = machine({ otherBytes: 40, mayPull: false });
  await expect(offline.pull(45)).rejects.toThrow('cannot pull');
  expect(offline.left()).toEqual([5, 6]);
});

test.each([
  [{}, []],
  [{ built: 6 }, [6]],
  [{ mayPull: false }, [6]],
])(
  'the image of a task in the trash gives way only to a failed pull, and if a registry has it: %j',
  async (setting, left) => {
    const m = machine({ otherBytes: 85, ...setting });
    m.moveToTrash();
    expect(await m.release(true)).toEqual([6]);
    await m.pull(12).catch(() => {});
    expect(m.left()).toEqual(left);
  },
);

test('earlier versions are listed', () => {
  expect(
    machine()
      .view()[0]
      ?.kept?.map(({ id }) => id),
  ).toEqual([1, 2, 3, 4, 5].map((version) => pin(version).id));
});
