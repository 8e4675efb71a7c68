import { EventEmitter } from 'node:events';
import { expect, it, vi } from 'vitest';
import type { ImageUser } from '#adapters/docker/images/image-users.ts';
import { createState } from '#core/state/snapshot.ts';
import { stackEventSpecs } from '#core/state/stack-events.ts';
import { trashedTasks } from '#core/state/trash.ts';
import { removalRoute } from '#features/applications/images/routes-stacks.ts';
import { createImageRemoval } from '#features/applications/images/service/image-removal.ts';
import { nodeId } from '#model/ids.ts';

const SELF = nodeId('self');

/** Removes `app:1`. `users`: its containers at each look, after which it has none. */
async function remove({
  spec,
  users = [],
  isCurrent = true,
}: {
  spec?: object;
  users?: ImageUser[][];
  isCurrent?: boolean;
}) {
  const untagged: string[] = [];
  const state = {
    ...createState(),
    // Neither the trash nor a stack's history keeps an image that the user names.
    tables: new Map(
      [trashedTasks, stackEventSpecs].map(({ prefix }) => [prefix, new Map([['1/app', { image: 'app:1' }]])]),
    ),
    tasks: new Map(spec ? [['t', { spec: { name: 'other', ...spec }, slots: [] }]] : []),
  };
  const removal = createImageRemoval({
    driver: {
      peer: { self: SELF, state: () => state, pending: () => new Map() },
      readCurrent: async () => ({ ok: isCurrent }),
    },
    catalog: {
      identify: async (reference: string) => (reference === 'app:1' ? { id: 'id', fingerprint: 'f' } : undefined),
      untag: async (reference: string) => untagged.push(reference),
    },
    usersOf: async () => users.shift() ?? [],
    onChanged: () => {},
  } as unknown as Parameters<typeof createImageRemoval>[0]);
  const results = await removal.remove(SELF, ['absent:1', 'app:1'], new AbortController().signal);
  return { untagged, reasons: results.map(({ reason }) => reason) };
}

it('keeps an image that a task names or pins, or that a container uses', async () => {
  for (const spec of [{ image: 'docker.io/library/app:1' }, { image: 'alias', imagePins: [{ fingerprint: 'f' }] }])
    expect(await remove({ spec })).toEqual({ untagged: [], reasons: ['the task other uses it'] });
  expect(await remove({ users: [[{ name: 'mine', taskId: undefined }]] })).toEqual({
    untagged: [],
    reasons: ['the container mine uses it'],
  });
});

it("removes an image once a removed task's container is gone", async () => {
  const users = [[{ name: 'leftover', taskId: 'gone' }]];
  expect(await remove({ spec: { image: 'app:2' }, users })).toEqual({ untagged: ['app:1'], reasons: [''] });
});

it('removes nothing on records that may be out of date', async () => {
  await expect(remove({ isCurrent: false })).rejects.toMatchObject({ code: 'no_quorum' });
});

it.each([
  { stack: 'shop', repoDigest: undefined, isKept: true },
  { stack: 'shop', repoDigest: 'app@sha256:1', isKept: false },
  { stack: 'blog', repoDigest: undefined, isKept: false },
  { stack: undefined, repoDigest: undefined, isKept: false },
])("keeps what only another stack's history has: %o", async ({ stack, repoDigest, isKept }) => {
  const pinned = 'task-org.invalid/app:f';
  const earlier = { stack: 'blog', image: 'app:1', imagePins: [{ fingerprint: 'f', repoDigest }] };
  const state = {
    ...createState(),
    peers: new Map([[SELF, {}]]),
    tables: new Map([[stackEventSpecs.prefix, new Map([['blog:1', earlier]])]]),
  };
  const app = { post: vi.fn() };
  const asked = Promise.withResolvers();
  removalRoute(
    app as never,
    { driver: { peer: { state: () => state, facts: () => new Map() } } } as never,
    { list: async () => new Map([[SELF, [{ references: ['app:1', pinned] }]]]) } as never,
    { remove: (_node: string, references: string[]) => new Promise(() => asked.resolve(references)) } as never,
  );
  void app.post.mock.lastCall?.at(-1)({ body: { images: ['app:1'], stack } }, { raw: new EventEmitter() });
  expect(await asked.promise).toEqual(isKept ? ['app:1'] : ['app:1', pinned]);
});
