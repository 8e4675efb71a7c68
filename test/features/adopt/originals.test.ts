import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, it } from 'vitest';
import { existedAt, reasonToKeep } from '../../../src/features/adopt/plan/originals.ts';

describe('a folder of an adopted project', () => {
  const dir = realpathSync(mkdtempSync(join(tmpdir(), 'task-org-originals-')));
  afterAll(() => rmSync(dir, { recursive: true }));
  const [data, clone, link] = ['däta', 'clone', 'link'].map((name) => join(dir, name)) as [string, string, string];
  for (const path of [data, clone]) mkdirSync(path);
  symlinkSync(data, link);
  const mounting = (Source: string) => [{ Names: ['/c'], Mounts: [{ Source }] }] as never[];
  const folder = (path: string) => ({ name: path, path });
  const originals = {
    copiedAt: Date.now() + 60_000,
    adopted: mounting(link),
    others: [],
    files: [join(dir, 'compose.yaml')],
    inCluster: [link, clone],
  };
  const using = (realPath: string) => [{ who: 'the container c', realPath, isWritten: false, isRunning: false }];

  it('may be deleted if an adopted container mounts it', async () => {
    expect(await reasonToKeep(folder(data), originals, ['/', dir])).toBeUndefined();
  });

  it('may be deleted if it is an anonymous volume, which Docker lists without a source', async () => {
    const adopted = [{ Mounts: [{ Name: 'a1', Source: '' }] }] as never;
    expect(await reasonToKeep({ name: 'a1', path: data }, { ...originals, adopted })).toBeUndefined();
  });

  it('may be deleted if the mount of a container has a file in place of a directory', async () => {
    writeFileSync(join(dir, 'file'), '');
    const adopted = [...mounting(join(dir, 'file', 'content')), ...originals.adopted];
    expect(await reasonToKeep(folder(data), { ...originals, adopted })).toBeUndefined();
  });

  it('stays if it is in another clone, or the containers are gone', async () => {
    expect(await reasonToKeep(folder(clone), originals)).toContain('no container is left');
    expect(await reasonToKeep(folder(data), { ...originals, adopted: [] })).toContain('no container is left');
    expect([99, 101].map((Created) => existedAt({ Created } as never, 100_000))).toEqual([true, false]);
  });

  it('stays if another container mounts it, a part of it, or a folder of data above it', async () => {
    const reason = (path: string, files = originals.files) =>
      reasonToKeep(folder(link), { ...originals, files, others: using(path) });
    expect(await reason(data)).toBe('the container c mounts it');
    expect(await reason(join(data, 'part'))).toBe('the container c mounts it');
    expect(await reason(dir, ['/elsewhere/compose.yaml'])).toBe('the container c mounts it');
    expect(await reason(dir)).toBeUndefined();
  });

  it('stays if the cluster no longer uses its copy', async () => {
    expect(await reasonToKeep(folder(data), { ...originals, inCluster: [] })).toContain('no service in the cluster');
  });

  it('stays if a file system is mounted in it', async () => {
    const point = Buffer.from(join(data, 'nas')).toString('latin1');
    expect(await reasonToKeep(folder(data), originals, [point])).toBe('a file system is mounted there');
  });

  it('stays if it has changed', async () => {
    expect(await reasonToKeep(folder(data), { ...originals, copiedAt: 0 })).toBe('it has changed since the adoption');
  });
});
