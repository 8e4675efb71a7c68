import { describe, expect, it } from 'vitest';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { pullTimes } from '#features/applications/images/core.ts';
import { choosePins, type TaggedImage } from '#features/applications/images/service/choose-pins.ts';
import { pullKey } from '#features/applications/images/service/image-pulls.ts';
import { TaskImages } from '#features/applications/images/service/task-images.ts';
import { TaskOrgError } from '#model/errors.ts';
import { taskId } from '#model/ids.ts';
import { type ImagePin, imageFor, pinnedReference } from '#model/image-pin.ts';
import type { TaskRecord } from '#model/records.ts';
import { documentOf } from '#model/task-document-of.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { assign, type Draft, init, story, submit, update } from '#test/core/state/fixtures.ts';
import { built, pinned } from '#test/fixtures/image-versions.ts';

const SIGNAL = new AbortController().signal;
const APP = { runtime: 'docker', image: 'app', onPartition: 'stop' } as const;
const DIGEST = 'app@sha256:1';
const ids = (pins: readonly ImagePin[] = []) => pins.filter((pin) => !pin.outdated).map(({ id }) => id);
const pinCommand = (build: number): Draft => ({
  type: 'task.pin',
  taskId: taskId('app'),
  specVersion: 1,
  pins: [pinned(build)],
});

describe('resolving a tag again and again', () => {
  const arm = (build: number) => built(build, 'pi', 'arm64');
  const mixed = [built(1), built(2, 'b')];
  it.each<[string, TaggedImage[][], string[]]>([
    ['takes the newest build', [mixed], ['amd64-v2']],
    ['picks up a rebuild on any machine', [[built(1)], mixed], ['amd64-v2']],
    ['ignores a stale tag while the source is away', [[built(2)], [built(1, 'b')], []], ['amd64-v2']],
    ['follows a rollback on the source, and stays there', [[built(2)], mixed, mixed], ['amd64-v1']],
    [
      'drops a platform that was not rebuilt',
      [
        [built(1), arm(1)],
        [built(3), arm(1)],
        [built(3), arm(1)],
      ],
      ['amd64-v3'],
    ],
    [
      'takes it back once it is',
      [
        [built(1), arm(1)],
        [built(3), arm(1)],
        [built(3), arm(2)],
      ],
      ['amd64-v3', 'arm64-v2'],
    ],
  ])('%s', (_, surveys, expected) => {
    expect(ids(surveys.reduce<ImagePin[]>((pins, found) => choosePins(pins, found), []))).toEqual(expected);
  });
});

/** A machine that is assigned the task, with the real state machine, and an engine and a registry in memory. */
function machine(spec: Partial<TaskSpec> = {}, { arch = 'x64', quorum = true, emulated = '' } = {}) {
  const founding = init as Extract<Draft, { type: 'cluster.init' }>;
  const { state, run } = story(
    { ...founding, cluster: { ...founding.cluster, version: 14 } },
    submit('app', { ...APP, ...spec }),
    assign('app', 0, 1, 'n1'),
  );
  const engine = new Map<string, TaggedImage>();
  const remote = new Map<string, TaggedImage>();
  const identify = async (name: string) => engine.get(name) ?? [...engine.values()].find(({ id }) => id === name);
  const facts = new Map(['x64', 'arm64'].map((one) => [one, { arch: one, runtimes: ['docker'] }]));
  const peer = { self: 'n1', state: () => state, facts: () => facts };
  const images = new TaskImages({
    driver: { peer, propose: async (command: Draft) => quorum && run(command) } as never,
    catalog: {
      identify,
      runningImage: () => identify('running'),
      tag: async (name, as) => void engine.set(as, (await identify(name)) as TaggedImage),
      untag: async () => {},
      registryPlatforms: async () => ['linux/amd64', 'linux/arm64'],
    },
    tags: {
      resolveHere: (name, _, id = name) => identify(id),
      survey: async (name) => [engine.get(name) ?? []].flat(),
    },
    fetcher: {
      bring: async (name) => {
        const image = remote.get(name);
        if (image === undefined) throw new TaskOrgError('image_missing', name);
        engine.set(name, image);
      },
    },
    arch,
    emulates: () => [emulated],
    mayPull: true,
    clock: { wall: () => 1 } as never,
    log: SILENT_LOG,
  });
  const task = () => state.tasks.get(taskId('app')) as TaskRecord;
  const replica = { taskId: task().id, specVersion: 1, spec: task().spec } as DesiredReplica;
  /** The id of the image that a container would be created from. */
  const start = async () => {
    const ready = await images.pin(replica, SIGNAL, () => {});
    await images.fetch(ready.spec, SIGNAL);
    return engine.get(imageFor(ready.spec, arch))?.id;
  };
  return { peer, images, engine, remote, run, task, start };
}

describe('an image that was chosen by its id', () => {
  async function chosen(tagged: TaggedImage | undefined) {
    const m = machine();
    m.engine.set('ran', built(2, 'n1'));
    if (tagged) m.engine.set('app', tagged);
    const spec = await m.images.resolveId(m.task().spec, 'amd64-v2');
    return { ...m, spec, next: async () => ids((await m.images.resolve(m.task().spec, spec)).imagePins) };
  }

  it.each([1, 2, 3, undefined])('stays while the tag names build %s, and gives way to a later one', async (build) => {
    const m = await chosen(build === undefined ? undefined : built(build, 'n1'));
    expect(m.spec.imagePins?.[0]?.held !== undefined).toBe(build === 1 || build === 3);
    expect(await m.next()).toEqual(['amd64-v2']);
    m.engine.set('app', built(4, 'n1'));
    expect(await m.next()).toEqual(['amd64-v4']);
  });

  it.each([
    [2, DIGEST],
    [3, undefined],
  ])('is from a registry only if the same image was pulled: build %i', async (build, digest) => {
    const { spec } = await chosen({ ...built(build, 'n2'), id: 'elsewhere', repoDigest: DIGEST });
    expect(spec.imagePins?.[0]?.repoDigest).toBe(digest);
  });

  it('follows the tag after a pull that finds it up to date', async () => {
    const m = await chosen(built(3, 'n1'));
    m.peer.state().tables.set(pullTimes.prefix, new Map([[pullKey('app'), 5]]));
    expect(await m.next()).toEqual(['amd64-v3']);
  });
});

describe('a start', () => {
  it('never uses another version of the tag, local or remote', async () => {
    const m = machine({ imagePins: [pinned(2)] });
    m.engine.set('app', built(1));
    m.remote.set('app', built(3));
    await expect(m.start()).rejects.toThrow('no machine in reach has version amd64-v2 of app');
    m.remote.set(pinnedReference('app', pinned(2)), built(2));
    expect(await m.start()).toBe('amd64-v2');
    expect(m.engine.get('app')).toEqual(built(1));
  });

  it('pins what it pulls, and other machines of any platform pull that release by its digest', async () => {
    const first = machine();
    first.remote.set('app', { ...built(1), repoDigest: DIGEST });
    expect(await first.start()).toBe('amd64-v1');
    for (const arch of ['amd64', 'arm64'] as const) {
      const next = machine(first.task().spec, { arch });
      next.remote.set('app', built(2, 'b', arch)).set(DIGEST, built(1, 'b', arch));
      expect(await next.start()).toBe(`${arch}-v1`);
      expect(ids(next.task().spec.imagePins)).toContain(`${arch}-v1`);
    }
  });

  it('uses the pin of a replica that was faster', async () => {
    const m = machine();
    m.engine.set('app', built(2)).set('old', built(1));
    m.run(pinCommand(1));
    expect(await m.start()).toBe('amd64-v1');
  });

  it('refuses a foreign architecture, and records it for the scheduler', async () => {
    const m = machine({}, { arch: 'arm64' });
    m.engine.set('app', built(1));
    await expect(m.start()).rejects.toThrow('built for linux/amd64, which a linux/arm64 machine cannot run');
    expect(ids(m.task().spec.imagePins)).toEqual(['amd64-v1']);
  });

  it('runs a foreign architecture that the machine emulates', async () => {
    const m = machine({}, { arch: 'arm64', emulated: 'linux/amd64' });
    m.engine.set('app', built(1));
    expect(await m.start()).toBe('amd64-v1');
  });

  it('goes ahead without a quorum only for a task that prefers availability', async () => {
    const [exclusive, available] = [
      machine({}, { quorum: false }),
      machine({ onPartition: 'keep' }, { quorum: false }),
    ];
    for (const m of [exclusive, available]) m.engine.set('app', built(1));
    await expect(exclusive.start()).rejects.toMatchObject({ retryable: true });
    expect(await available.start()).toBe('amd64-v1');
  });
});

it('a task that already runs is pinned to the image of its container, without a restart', async () => {
  const m = machine();
  m.engine.set('app', built(2)).set('running', built(1));
  await m.images.pinRunning(SIGNAL);
  expect(m.task()).toMatchObject({ specVersion: 1, spec: { imagePins: [{ id: 'amd64-v1' }] } });
});

it('pins are no part of the document, and only replacing one restarts the task', () => {
  const m = machine();
  m.run(pinCommand(1));
  expect(documentOf(m.task().spec)).not.toHaveProperty('imagePins');
  expect(m.run(submit('app', APP)).result.ok).toBe(true);
  m.run(update('app', APP));
  expect(m.task()).toMatchObject({ specVersion: 1, spec: { imagePins: [pinned(1)] } });
  m.run(update('app', { ...APP, imagePins: [pinned(2)] }));
  expect(m.task().specVersion).toBe(2);
  m.run(update('app', { ...APP, image: 'other' }));
  expect(m.run(pinCommand(1)).result).toMatchObject({ code: 'stale' });
  expect(m.task().spec).not.toHaveProperty('imagePins');
});
