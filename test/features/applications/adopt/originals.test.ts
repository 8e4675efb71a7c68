import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, it } from 'vitest';
import { pathsOfContainers } from '#features/applications/adopt/originals/record.ts';
import { reasonToKeep } from '#features/applications/adopt/plan/originals.ts';
import { composeLabels } from '#test/fixtures/docker-project.ts';

describe('a folder of an adopted project', () => {
  const dir = realpathSync(mkdtempSync(join(tmpdir(), 'task-org-originals-')));
  afterAll(() => rmSync(dir, { recursive: true }));
  const [data, link] = [join(dir, 'däta'), join(dir, 'link')];
  mkdirSync(data);
  symlinkSync(data, link);
  const original = { path: link, copiedAt: Date.now() + 60_000 };
  const own = [{ projectDirectory: dir, realPath: data, isWritten: true }];
  const using = (realPath: string, volume?: string) => [
    { who: 'the container c', realPath, volume, isWritten: false, isRunning: false },
  ];

  it('may be deleted if only an editor or a monitor mounts a folder above it', async () => {
    expect(await reasonToKeep(original, [...using(dir), ...using('/')], own, ['/', dir])).toBeUndefined();
  });

  it('stays if another container mounts it, a part of it, or a folder of data above it', async () => {
    for (const path of [data, join(data, 'part'), dir])
      expect(await reasonToKeep(original, using(path), [])).toBe('the container c mounts it');
  });

  it('stays if it is a volume that another container has, which Docker may list without a source', async () => {
    expect(await reasonToKeep({ ...original, dockerVolume: 'a1' }, using('', 'a1'), own)).toBe(
      'the container c mounts it',
    );
  });

  it('stays if a file system is mounted in it', async () => {
    const point = Buffer.from(join(data, 'nas')).toString('latin1');
    expect(await reasonToKeep(original, [], own, [point])).toBe('a file system is mounted there');
  });

  it('stays if it has changed', async () => {
    expect(await reasonToKeep({ ...original, copiedAt: 0 }, [], own)).toContain('it has changed since the adoption');
  });
});

it("after an earlier release's adoption, a folder that only a later container mounts is no original", async () => {
  const specs = [{ stack: 'shop', service: 'db', volumes: [{ name: 'v', path: '/data', subPath: 'content' }] }];
  const all = [99, 101].map((Created) => ({
    Created,
    Labels: composeLabels('shop', 'db'),
    Mounts: [{ Source: `/clone${Created}`, Destination: '/data' }],
  }));
  expect(await pathsOfContainers(specs as never, all as never, 100_000)).toEqual([{ path: '/clone99', volume: 'v' }]);
});
