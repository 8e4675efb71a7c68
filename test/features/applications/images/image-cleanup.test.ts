import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { createState } from '#core/state/snapshot.ts';
import { FetchedImages } from '#features/applications/images/service/fetched-images.ts';
import { cleanUpImages, unusedImageItems } from '#features/applications/images/service/image-cleanup.ts';
import { pinnedReference } from '#model/image-pin.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { pinned } from '#test/fixtures/image-versions.ts';

const SIGNAL = new AbortController().signal;
const MINUTE = 60_000;
const WEEK = 7 * 24 * 60 * MINUTE;
const PIN = pinnedReference('app', pinned(1));

/** An engine that, like Docker, keeps an image whose tag has moved, and deletes one with its last tag. */
function machine() {
  const dir = mkdtempSync(join(tmpdir(), 'cleanup-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const ids = new Set<string>();
  const tags = new Map<string, string>();
  const world = { mono: 0, wall: 0, free: 0.5, isCurrent: true, containers: new Set<string>(), onRead: () => {} };
  const state = createState();
  const namesOf = (id: string) => [...tags].filter(([, of]) => of === id).map(([name]) => name);
  const imageStore = {
    find: async (name: string) => (ids.has(name) ? name : tags.get(name)),
    list: async () => [...ids].map((id) => ({ id, references: namesOf(id), sizeBytes: 1 })),
  };
  async function untag(name: string): Promise<void> {
    const id = tags.get(name) ?? name;
    tags.delete(name);
    if (namesOf(id).length === 0) ids.delete(id);
  }
  const tag = (name: string, id: string): void => {
    ids.add(id);
    tags.set(name, id);
  };
  let fetched = new FetchedImages(dir, imageStore, SILENT_LOG);
  const readCurrent = async () => {
    world.onRead();
    return { ok: world.isCurrent };
  };
  const deps = () =>
    ({
      driver: { peer: { state: () => state, pending: () => new Map() }, readCurrent },
      imageStore,
      catalog: { untag },
      fetched,
      imagesOfContainers: async () => world.containers,
      keepUnusedMs: WEEK,
      mayExpire: () => true,
      onChanged: () => {},
      clock: { mono: () => world.mono, wall: () => world.wall },
      log: SILENT_LOG,
    }) as unknown as Parameters<typeof cleanUpImages>[0];
  async function pass(): Promise<void> {
    await cleanUpImages(deps(), SIGNAL);
    if (world.free < 0.15) for (const { release } of await unusedImageItems(deps(), SIGNAL)) await release(SIGNAL);
  }
  return {
    dir,
    ids,
    world,
    tag,
    refer: (record: object, prefix = 'job') => state.tables.set(prefix, new Map([['one', record]])),
    fetch: (name: string, id: string, owner: 'peer' | 'user' = 'peer', meanwhile = async () => {}) =>
      fetched.track(name, owner, SIGNAL, () => Promise.resolve(tag(name, id)).then(meanwhile)),
    restart: () => {
      fetched = new FetchedImages(dir, imageStore, SILENT_LOG);
    },
    /** The tags that are left after this long. */
    after: async (ms: number) => {
      await pass();
      world.mono += ms;
      world.wall += ms;
      await pass();
      return [...tags.keys()];
    },
  };
}

it('removes a pinned tag after an hour, and a fetched image after a week that outlasts restarts', async () => {
  const m = machine();
  await m.fetch('app:1', 'a');
  m.tag(PIN, 'a');
  expect(await m.after(59 * MINUTE)).toEqual(['app:1', PIN]);
  expect(await m.after(MINUTE)).toEqual(['app:1']);
  m.restart();
  expect(await m.after(WEEK - 61 * MINUTE)).toEqual(['app:1']);
  expect(await m.after(MINUTE)).toEqual([]);
});

it('waits ten minutes from the last use when the disk is short or the clock jumps', async () => {
  for (const change of [{ free: 0.1 }, { wall: 10 * WEEK }]) {
    const m = machine();
    await m.fetch('app:1', 'a');
    await m.after(9 * MINUTE);
    await m.fetch('app:1', 'a');
    await m.after(0);
    Object.assign(m.world, change);
    expect(await m.after(9 * MINUTE)).toEqual(['app:1']);
    expect(await m.after(MINUTE)).toEqual([]);
  }
});

it("keeps the user's tags and images", async () => {
  const m = machine();
  m.ids.add('by-digest');
  await m.after(0);
  await m.fetch('alias:1', 'by-digest');
  m.tag('built:1', 'a');
  await m.fetch('built:1', 'pulled-over-it');
  await m.fetch('pushed:1', 'b', 'user');
  await m.fetch('rebuilt:1', 'c');
  m.tag('rebuilt:1', 'd');
  await m.fetch('fetched:1', 'e');
  m.tag('own:1', 'e');
  m.world.free = 0;
  expect(await m.after(WEEK)).toEqual(['alias:1', 'built:1', 'pushed:1', 'rebuilt:1', 'own:1']);
  expect([...m.ids]).toEqual(['by-digest', 'a', 'pulled-over-it', 'b', 'd', 'e']);
});

it('knows an image as its own although a pass saw it arrive', async () => {
  const m = machine();
  await m.fetch(PIN, 'a', 'peer', async () => void (await m.after(0)));
  await m.fetch('app:1', 'a');
  expect(await m.after(WEEK)).toEqual([]);
});

it('removes the version that a later pull left without a tag', async () => {
  const m = machine();
  m.refer({ image: 'app' });
  await m.fetch('app:latest', 'old');
  await m.fetch('app:latest', 'new');
  await m.after(WEEK);
  expect([...m.ids]).toEqual(['new']);
});

it.each<[string, (m: ReturnType<typeof machine>) => unknown]>([
  ['a job names', (m) => m.refer({ spec: { tasks: [{ spec: { image: 'docker.io/library/app:1' } }] } })],
  ['a revision pins', (m) => m.refer({ image: 'app:2', imagePins: [pinned(1)] }, 'revision-spec')],
  ['a container has', (m) => m.world.containers.add('a')],
  ['the master may know a use of', (m) => Object.assign(m.world, { isCurrent: false })],
  ['the latest records name', (m) => Object.assign(m.world, { onRead: () => m.refer({ image: 'app:1' }) })],
])('keeps an image that %s', async (_, use) => {
  const m = machine();
  await m.fetch('app:1', 'a');
  m.tag(PIN, 'a');
  m.world.free = 0;
  use(m);
  expect(await m.after(WEEK)).toEqual(['app:1', PIN]);
});

it('goes on with a damaged list, and keeps what that may have named', async () => {
  const m = machine();
  await m.fetch('app:1', 'a');
  writeFileSync(join(m.dir, 'fetched-images.json'), '{"a":1}');
  m.restart();
  await m.fetch('app:2', 'b');
  expect(await m.after(WEEK)).toEqual(['app:1']);
});
