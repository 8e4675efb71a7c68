import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { buffer, text } from 'node:stream/consumers';
import { extract, pack } from 'tar-stream';
import { expect, it, onTestFinished, vi } from 'vitest';
import { findInheritance, type InheritanceDependencies } from '#adapters/docker/container-files.ts';
import { containerBody } from '#adapters/docker/container-spec.ts';
import type { Call, EngineApi } from '#adapters/docker/engine-api.ts';
import { filterArchive } from '#adapters/docker/layer-archive.ts';
import { examineOwnFiles } from '#adapters/docker/own-files.ts';
import { StoppedContainers } from '#adapters/docker/stopped-containers.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import { BASE_SPEC, replicaFrom } from '#test/contract/runtime-contract.ts';

/** The stopped container `old` has a file, and the container `new` of `image` has taken its place. */
async function inherited(image: string, file = 'rows') {
  const root = mkdtempSync(join(tmpdir(), 'inheritance-'));
  onTestFinished(() => rmSync(root, { recursive: true }));
  for (const id of ['old', 'new']) mkdirSync(join(root, id));
  writeFileSync(join(root, 'old', file), 'row');
  const owner = { clusterId: clusterId('c'), nodeId: nodeId('n') };
  const replica = replicaFrom({ ...BASE_SPEC, runtime: 'docker', image: 'i' });
  const { Labels } = containerBody(owner, replica, undefined);
  const inspection = (Id: string, Image: string) => ({
    Id,
    Image,
    Name: `/${Id}`,
    State: { Status: 'exited' },
    Config: {},
    Mounts: [],
    GraphDriver: { Data: { UpperDir: join(root, Id) } },
  });
  const answers: Record<string, unknown> = {
    '/containers/json': [{ Id: 'old', Labels, State: 'exited' }],
    '/containers/old/json': inspection('old', 'first'),
    '/containers/new/json': inspection('new', image),
  };
  const call = vi.fn(async ({ path }: Call) => answers[path]);
  const api = { call } as unknown as EngineApi;
  const stopped = new StoppedContainers(api);
  stopped.keeps = () => true;
  const discard = vi.fn();
  const state = { startedAt: new Map(), ended: new Map(), stopSignals: new Map() };
  const deps = {
    api,
    rootDir: root,
    owner,
    stopped,
    state,
    removals: { discard },
  } as unknown as InheritanceDependencies;
  const inheritance = await findInheritance(deps, replica, new AbortController().signal);
  await inheritance?.moveInto('new');
  return { api, inheritance, discard, call, rowsOf: (id: string) => readFileSync(join(root, id, file), 'utf8') };
}

it('moves the files to the new container, and removes the old one only after the start', async () => {
  const { inheritance, discard, rowsOf } = await inherited('first');
  expect(rowsOf('new')).toBe('row');
  expect(discard).not.toHaveBeenCalled();
  inheritance?.finish();
  expect(discard).toHaveBeenCalledExactlyOnceWith('old');
});

it('finds no files in the old container if it outlasts that, and does not ask the engine', async () => {
  const { api, call } = await inherited('first');
  call.mockClear();
  expect(await examineOwnFiles(api, 'old', new AbortController().signal)).toEqual({ hasFiles: false, dataPaths: [] });
  expect(call.mock.calls.map(([{ path }]) => path)).toEqual(['/containers/old/json']);
});

it('returns them if the new container has to be removed', async () => {
  const { inheritance, discard, rowsOf } = await inherited('first');
  await inheritance?.undo();
  inheritance?.finish();
  expect(rowsOf('old')).toBe('row');
  expect(discard).not.toHaveBeenCalled();
});

it.each(['rows', 'audit.log'])(
  'keeps a container with the file %s as a branch if a restart has found another image',
  async (file) => {
    const { inheritance, discard, call, rowsOf } = await inherited('second', file);
    inheritance?.finish();
    expect(rowsOf('old')).toBe('row');
    expect(discard).not.toHaveBeenCalled();
    expect(JSON.stringify(call.mock.lastCall)).toContain('taskorg-branch-');
  },
);

it('removes a container that has only disposable files', async () => {
  const { inheritance, discard } = await inherited('second', 'app.pid');
  inheritance?.finish();
  expect(discard).toHaveBeenCalledExactlyOnceWith('old');
});

async function exported(): Promise<Buffer> {
  const archive = pack();
  archive.entry({ name: 'bin/sh' }, 'x'.repeat(200_000));
  archive.entry({ name: 'srv/', type: 'directory', uid: 7 });
  archive.entry({ name: 'srv/link', type: 'symlink', linkname: 'rows' });
  archive.entry({ name: 'srv/empty' }, '');
  archive.entry({ name: 'srv/rows' }, 'y'.repeat(200_000));
  archive.finalize();
  return await buffer(archive as AsyncIterable<Uint8Array>);
}
const ownOf = (bytes: Buffer) => buffer(filterArchive(Readable.from([bytes]), (path) => path.startsWith('/srv')));

it('filters an archive by path', async () => {
  const entries = extract();
  entries.end(await ownOf(await exported()));
  const found: string[] = [];
  for await (const entry of entries) {
    const { name, uid, linkname } = entry.header;
    found.push(`${name} ${uid} ${linkname ?? (await text(entry as AsyncIterable<Uint8Array>)).length}`);
    entry.resume();
  }
  expect(found).toEqual(['srv/ 7 0', 'srv/link 0 rows', 'srv/empty 0 0', 'srv/rows 0 200000']);
});

it.each([100_000, 300_000])('rejects an archive that is cut off after %i bytes', async (length) => {
  await expect(ownOf((await exported()).subarray(0, length))).rejects.toThrow();
});
