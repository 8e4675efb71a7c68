import { encode } from '@ipld/dag-cbor';
import { expect, it } from 'vitest';
import { createImageFacts } from '#agent/image-facts.ts';
import { createState } from '#core/state/snapshot.ts';
import { fitList } from '#features/applications/images/service/image-operations.ts';
import { LIMITS } from '#model/limits.ts';

const many = (count: number, name = 'clutter') => Array.from({ length: count }, (_, i) => `${name}:${i}`);
const task = (image: string, kind: string) => ({ desired: 'running', spec: { image }, slots: [{ state: { kind } }] });

function factsOf(images: () => Promise<readonly string[]>, tasks: readonly object[] = [], pending: object[] = []) {
  const state = { ...createState(), tasks: new Map(tasks.entries()) };
  state.tables.set('job', new Map([['one', { tasks: [{ spec: { image: 'job' } }] }]]));
  const runtimes = [{ images }];
  return createImageFacts({
    peer: { state: () => state, pending: () => new Map(pending.entries()) },
    runtimes: () => runtimes,
    mayPull: true,
  } as unknown as Parameters<typeof createImageFacts>[0]);
}

it('tells the images in use, a tag that was just pinned and the newest, among thousands', async () => {
  const needed = ['task:1', 'submitted:1', 'job:latest', 'task-org.invalid/new:0'];
  const tags = ['newest:1', ...many(5000), ...needed];
  const facts = factsOf(async () => tags, [task('task:1', 'assigned')], [{ spec: { image: 'submitted:1' } }]);
  await facts.refresh(true);
  expect(facts.current()).toEqual(expect.arrayContaining(['*', 'newest:1', ...needed]));
  expect(facts.current()).toHaveLength(257);
});

it('stays within its part of a gossip frame, where a waiting task comes first', async () => {
  const tags = many(1000, 'x'.repeat(200));
  const tasks = tags.map((tag, i) => task(tag, i === 999 ? 'pending' : 'assigned'));
  const facts = factsOf(async () => tags, tasks);
  await facts.refresh(true);
  expect(facts.current()).toContain(tags[999]);
  expect(encode(facts.current()).length).toBeLessThan(LIMITS.gossipFrameBytes / 4 + 16);
});

it('lists again after a change during a listing, and keeps the last list when the engine fails', async () => {
  const answers = [['a:1'], ['a:1', 'b:1']];
  const facts = factsOf(async () => answers.shift() ?? Promise.reject(new Error('busy')));
  await Promise.all([facts.refresh(true), facts.refresh(true)]);
  await facts.refresh(true);
  expect(facts.current()).toEqual(['*', 'a:1', 'b:1']);
});

it('fits the list for another peer into its limits, with the images in use', () => {
  const image = (references: string[]) => ({ id: `sha256:${'0'.repeat(64)}`, sizeBytes: 1, references });
  const images = [image(many(600)), ...many(20_000, 'other').map((tag) => image([tag])), image(['task:1'])];
  const list = fitList(images, new Set(['task:1']));
  expect(list.slice(0, 4).map(({ references }) => references.length)).toEqual([1, 256, 256, 88]);
  expect(list.length).toBeLessThanOrEqual(8192);
  expect(encode(list).length).toBeLessThan(LIMITS.rpcFrameBytes);
});
