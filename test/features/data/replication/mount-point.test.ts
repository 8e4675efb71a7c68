import { existsSync, globSync, mkdirSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { replicatedDirectory } from '#adapters/docker/container-data.ts';
import { prepareMountPoint } from '#features/data/replication/server/mount-point.ts';

function mountPoint(): string {
  const directory = mkdtempSync(join(tmpdir(), 'task-org-mount-point-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  return join(directory, 'app.0');
}

it("makes no directory of a closed volume on the machine's own disk", async () => {
  const point = mountPoint();
  const replica = { dataRoot: join(point, 'data'), spec: { name: 'app' }, slot: 0 } as never;
  await expect(replicatedDirectory(replica, 'config')).rejects.toThrow('ENOENT');
  expect(existsSync(point)).toBe(false);
  prepareMountPoint(point);
  await expect(replicatedDirectory(replica, 'config')).rejects.toThrow('ENOTDIR');
});

it.each([[[]], [['note']]])('can be mounted after a directory was left there, and keeps its files: %j', (names) => {
  const point = mountPoint();
  mkdirSync(join(point, 'data/volumes'), { recursive: true });
  for (const name of names) writeFileSync(join(point, 'data/volumes', name), '');
  prepareMountPoint(point);
  expect(statSync(join(point, 'data')).isFile()).toBe(true);
  expect(globSync('data.*/volumes/*', { cwd: point })).toHaveLength(names.length);
});
