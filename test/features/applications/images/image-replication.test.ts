import { setImmediate } from 'node:timers/promises';
import { describe, expect, it, onTestFinished, vi } from 'vitest';
import { whatIf } from '#core/master/what-if.ts';
import type { Peer } from '#core/peer/peer.ts';
import {
  imageGaps,
  imagesAtRisk,
  imagesOnlyHere,
  secondHolder,
  startImageReplication,
} from '#features/applications/images/service/image-replication.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type ImagePin, pinnedReference } from '#model/image-pin.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { N1, N2, N3, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';
import { pinned } from '#test/fixtures/image-versions.ts';

const GIB = 1024 ** 3;

interface Machine {
  readonly images?: readonly string[];
  readonly status?: string;
  readonly usedBytes?: number;
  readonly availability?: string;
}

/** As `self` sees a cluster in which `web` runs. */
function seenBy(self: string, machines: Readonly<Record<string, Machine>>, imagePins?: ImagePin[]): Peer {
  const each = <T>(value: (machine: Machine, id: string) => T): Map<string, T> =>
    new Map(Object.entries(machines).map(([id, machine]) => [id, value(machine, id)]));
  const task = {
    spec: { name: 'web', runtime: 'docker', image: 'shop', imagePins, volumes: [] },
    slots: [{ state: { kind: 'assigned' } }],
  };
  return {
    self,
    state: () => ({
      tasks: new Map([['web', task]]),
      peers: each(({ availability }) => ({ availability: availability ?? 'active' })),
    }),
    members: () => each(({ status }) => ({ status: status ?? 'alive' })),
    facts: () =>
      each(({ images, usedBytes }, nodeId) => ({
        nodeId,
        images: images ?? [],
        runtimes: ['docker'],
        arch: 'x64',
        cpuVariant: 'v2',
        witness: false,
        resources: { diskBytes: 100 * GIB },
        load: { diskUsedBytes: usedBytes ?? 0 },
      })),
  } as unknown as Peer;
}
const has = { images: ['shop:latest', 'other:1'] };

describe('an image of a running task', () => {
  it('is the business of the only machine that has it, and of nobody else', () => {
    expect(imagesOnlyHere(seenBy('a', { a: has, b: {}, c: {} }))).toEqual(['shop:latest']);
    expect(imagesOnlyHere(seenBy('b', { a: has, b: {}, c: {} }))).toEqual([]);
    expect(imagesOnlyHere(seenBy('a', { a: has, b: has, c: {} }))).toEqual([]);
    expect(imagesOnlyHere(seenBy('a', { a: has, b: { ...has, status: 'dead' }, c: {} }))).toEqual(['shop:latest']);
  });
  it('goes to one machine that can run it, has room and takes tasks', () => {
    const all = { a: has, b: { usedBytes: 93 * GIB }, c: { availability: 'drain' }, d: { status: 'suspect' }, e: {} };
    expect(secondHolder(seenBy('a', all), 'shop:latest', GIB, 'linux/amd64')).toBe('e');
    expect(secondHolder(seenBy('a', all), 'shop:latest', GIB, 'linux/arm64')).toBeUndefined();
    expect(secondHolder(seenBy('a', all), 'shop:latest', GIB, 'linux/amd64', 'v3')).toBeUndefined();
    expect(
      secondHolder(seenBy('a', { a: has, b: { usedBytes: 93 * GIB } }), 'shop:latest', GIB, 'linux/amd64'),
    ).toBeUndefined();
  });

  const [first = '', second = ''] = [1, 2].map((build) => pinnedReference('shop', pinned(build)));
  const a = { images: ['*', first] };

  it('is at risk while no other living machine has it or can pull it', () => {
    const atRisk = (others: Record<string, Machine>, pin = pinned(1)) =>
      imagesAtRisk(seenBy('a', { a, ...others }, [pin]));
    const risk = [{ image: 'shop', node: 'a', tasks: ['web'] }];
    const pulled = pinned(1, { repoDigest: 'shop@sha256:1' });
    expect(atRisk({ b: { images: ['*', 'shop:latest', second] } })).toEqual(risk);
    expect(atRisk({ b: { ...a, status: 'dead' } })).toEqual(risk);
    expect(atRisk({ b: {} }, pulled)).toEqual(risk);
    expect([atRisk({ b: a }), atRisk({ b: { images: ['*'] } }, pulled), atRisk({})]).toEqual([[], [], []]);
  });

  it('that cannot be copied is a problem of its machine, and holds up no other', async () => {
    const copied: string[] = [];
    const replication = startImageReplication({
      peer: seenBy('a', { a: { images: [first, second] }, b: {} }, [pinned(1), pinned(2)]),
      imageStore: { list: async () => [{ sizeBytes: 1, references: [first, second] }] } as never,
      catalog: { identify: async () => pinned(1) },
      jobs: [],
      operations: {
        bring: async (image) => {
          if (image === first) throw new TaskOrgError('image_missing', 'a layer is missing');
          copied.push(image);
        },
      },
      clock: {
        mono: () => 0,
        at: (_: number, run: () => void) => clearTimeout.bind(null, setTimeout(run, 1)),
      } as never,
      log: SILENT_LOG,
    });
    onTestFinished(replication.stop);
    await vi.waitFor(() => expect(copied).toContain(second));
    expect(replication.problems()).toEqual([expect.stringMatching(`${first} cannot be copied.*a layer is missing`)]);
  });
});

describe('the image of a task with a replicated volume', () => {
  const image = pinnedReference('shop', pinned(1));
  type Options = NonNullable<Parameters<typeof replicatedCluster>[0]> & { readonly usedGib?: number };

  /** `db` runs on n1, and its other copy is on n2. The disks have 2000 GiB. */
  function withImageOn(holders: readonly string[], { usedGib = 0, ...options }: Options = {}) {
    const spec = { runtime: 'docker' as const, image: 'shop', imagePins: [pinned(1)] };
    const cluster = replicatedCluster({ ...options, spec });
    for (const [id, facts] of cluster.facts)
      cluster.facts.set(id, {
        ...facts,
        resources: { ...facts.resources, diskBytes: 2000 * GIB },
        load: { ...facts.load, diskUsedBytes: usedGib * GIB },
        arch: 'x64',
        runtimes: ['docker'],
        images: holders.includes(id) ? ['*', image] : ['*'],
        ...(id === N3 && { standbys: [{ set: dataSetOf('db', 0), percent: 100 }] }),
      });
    const peer = { ...cluster.driver.peer, self: N1 };
    return { ...cluster, peer, missingOn: imageGaps(peer, cluster.task('db')).map(({ to }) => to.nodeId) };
  }

  function copyFrom(peer: Peer, failsOn?: string, mono = () => 0) {
    const list = vi.fn(async () => [{ sizeBytes: GIB, references: [image] }]);
    const targets: string[] = [];
    const replication = startImageReplication({
      peer,
      imageStore: { list } as never,
      catalog: { identify: async () => pinned(1) },
      jobs: [],
      operations: {
        bring: async (_, to) => {
          targets.push(to);
          if (to === failsOn) throw new TaskOrgError('runtime_failed', 'the engine refused it');
        },
      },
      clock: { mono, at: () => () => {} } as never,
      log: SILENT_LOG,
    });
    onTestFinished(replication.stop);
    replication.copyNow();
    return { ...replication, targets, list };
  }

  it('is missing only on a living machine with a copy', () => {
    expect(withImageOn([N1, N3]).missingOn).toEqual([N2]);
    expect([withImageOn([N1, N2]).missingOn, withImageOn([N1], { dead: [N2] }).missingOn]).toEqual([[], []]);
  });

  it('is missing on the machine with its standby, while it has only backups', () => {
    expect(withImageOn([N1, N2], { inSync: null }).missingOn).toEqual([N3]);
  });

  it.each([[[N1]], [[N1, N3]]])('goes there at once, and nowhere else, if %j have it', async (holders) => {
    const { targets } = copyFrom(withImageOn(holders).peer);
    await vi.waitFor(() => expect(targets).toEqual([N2]));
  });

  it('is not copied in the first seconds after a machine has died', async () => {
    const { peer, members } = withImageOn([N1], { dead: [N3] });
    Object.assign(members.get(N3) ?? {}, { since: 1000 });
    let now = 3000;
    const { targets, list, copyNow } = copyFrom(peer, undefined, () => now);
    await setImmediate();
    expect(list).not.toHaveBeenCalled();
    now = 6000;
    copyNow();
    await vi.waitFor(() => expect(targets).toEqual([N2]));
  });

  it('goes there although a library fills most of the disk', async () => {
    const { targets } = copyFrom(withImageOn([N1], { usedGib: 1980 }).peer);
    await vi.waitFor(() => expect(targets).toEqual([N2]));
  });

  it.each([1990, 1999])('is reported as missing if it does not fit beside %d GiB', async (usedGib) => {
    const { peer, missingOn } = withImageOn([N1], { usedGib });
    const { targets, problems } = copyFrom(peer);
    await vi.waitFor(() => expect(problems()).toEqual([expect.stringContaining('n2 has too little disk space')]));
    expect([missingOn, targets]).toEqual([[N2], []]);
  });

  it('stays a problem if only the last of two machines gets it', async () => {
    const { targets, problems } = copyFrom(withImageOn([N1], { inSync: [N1, N2, N3] }).peer, N2);
    await vi.waitFor(() => expect(problems()).toEqual([expect.stringContaining('the engine refused it')]));
    expect(targets).toEqual([N2, N3]);
  });

  it('makes the estimates of a failover longer while the successor lacks it', () => {
    const estimates = (holders: readonly string[]) => {
      const { view, taskView } = withImageOn(holders);
      return [whatIf(view, N1).losses[0]?.expectedMs, taskView().data?.recoveryMs];
    };
    expect(estimates([N1, N2])).toEqual([3000, 3000]);
    expect(estimates([N1, N3])).toEqual([13_000, 13_000]);
  });
});
