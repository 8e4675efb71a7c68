import { existsSync, mkdirSync, mkdtempSync, readdirSync, realpathSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import type { MountEntry } from '#adapters/host/mounts.ts';
import { aliasesOf } from '#features/applications/host-access/data-directory.ts';
import { createHostAccessService } from '#features/applications/host-access/service.ts';
import { resolveSource } from '#features/data/project-volumes/host-files.ts';
import type { Bind } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { createNoticeBus } from '#services/api/context.ts';
import { init, story } from '#test/core/state/fixtures.ts';
import { taskSpec } from '#test/model/fixtures.ts';

/** A machine that allows everything, and whose peer knows its data directory `HOME/lib/peer` through a link. */
function machine() {
  const home = realpathSync(mkdtempSync(join(tmpdir(), 'tohide-')));
  mkdirSync(join(home, 'lib/peer'), { recursive: true });
  mkdirSync(join(home, 'lib/peer2'));
  symlinkSync('lib/peer', join(home, 'to-peer'));
  symlinkSync('lib', join(home, 'to-lib'));
  const { state } = story(init);
  const service = createHostAccessService(
    {
      allowList: { entries: () => ['/', 'engine-socket'], acceptsGrants: () => true, onChange: () => {} },
      notices: createNoticeBus(),
      driver: { peer: { state: () => state } },
      onHostChanged: () => {},
      dataDir: join(home, 'to-peer'),
    } as never,
    () => false,
    () => Buffer.alloc(0),
  );
  onTestFinished(async () => {
    await service.stop?.();
    rmSync(home, { recursive: true });
  });
  const specOf = (bind: Bind, fields: Partial<TaskSpec> = {}) =>
    taskSpec({ runtime: 'docker', binds: [bind], ...fields });
  const bindsOf = async (...args: Parameters<typeof specOf>) => (await service.provide(specOf(...args))).binds ?? [];
  return { home, service, specOf, bindsOf };
}

it('a bind of a parent gets an empty, read-only directory in its place', async () => {
  const { home, bindsOf } = machine();
  for (const [source, target] of [
    ['/', join('/host', home, 'lib/peer')],
    [home, '/host/lib/peer'],
    [join(home, 'to-lib'), '/host/peer'],
  ] as const) {
    const cover = (await bindsOf({ source, target: '/host' })).find((bind) => bind.target === target);
    expect(cover?.readOnly).toBe(true);
    expect(readdirSync(cover?.source ?? '')).toEqual([]);
  }
  expect(await bindsOf({ source: join(home, 'lib/peer2'), target: '/host' })).toHaveLength(1);
  expect(await bindsOf({ source: home, target: '/host' }, { tmpfs: ['/host/lib'] })).toHaveLength(1);
});

it.each(['lib/peer', 'lib/peer/api.sock', 'to-peer', 'to-lib/peer/new'])('a bind of %s is refused', async (path) => {
  const { home, bindsOf } = machine();
  await expect(bindsOf({ source: join(home, path), target: '/a' })).rejects.toThrow("the peer's data directory");
  expect(existsSync(join(home, 'lib/peer/new'))).toBe(false);
});

it('such a bind is refused already when it is submitted', async () => {
  const { home, service, specOf } = machine();
  const verify = (path: string) => service.verifySpec?.(specOf({ source: join(home, path), target: '/a' }), undefined);
  await expect(verify('to-peer/api.sock')).rejects.toThrow("the peer's data directory");
  await expect(verify('lib')).resolves.toBeUndefined();
});

it('a folder that contains it is not copied into a volume', async () => {
  const { home } = machine();
  symlinkSync('lib/peer', join(home, '.task-org'));
  vi.stubEnv('HOME', home);
  onTestFinished(() => void vi.unstubAllEnvs());
  for (const path of ['', 'to-lib', '.task-org'])
    await expect(resolveSource(join(home, path))).rejects.toThrow("the peer's data directory");
  expect(await resolveSource(join(home, 'lib/peer2'))).toBe(join(home, 'lib/peer2'));
});

it('the cover never propagates to the machine', async () => {
  const { home, bindsOf } = machine();
  const bind = { source: home, target: '/host', propagation: 'rshared' };
  await expect(bindsOf(bind)).rejects.toThrow('as rshared');
  expect(await bindsOf({ ...bind, readOnly: true })).toMatchObject([{ propagation: 'rslave' }, { readOnly: true }]);
});

it('finds the directory in other mounts of its file system', () => {
  const mounts = [
    { id: '1', parent: '0', device: '8:1', root: '/', point: '/' },
    { id: '2', parent: '1', device: '8:2', root: '/', point: '/mnt/disk' },
    { id: '3', parent: '1', device: '8:2', root: '/state', point: '/var/lib' },
    { id: '4', parent: '1', device: '8:2', root: '/films', point: '/srv/films' },
  ] as MountEntry[];
  expect(aliasesOf('/var/lib/peer', mounts)).toEqual(['/mnt/disk/state/peer', '/var/lib/peer']);
});
