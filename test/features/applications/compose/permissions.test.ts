import { chmodSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir, userInfo } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { checkout } from '#features/applications/compose/cli/checkout.ts';
import { captureProject } from '#features/applications/compose/cli/kept-files.ts';
import { localOptions } from '#features/applications/compose/cli/local-options.ts';
import type { StoredProject } from '#features/applications/compose/files-schemas.ts';
import { type LoadOptions, loadProject } from '#features/applications/compose/loader/load-project.ts';
import { storedOptions } from '#features/applications/compose/stored-project.ts';
import { serviceMounts, translateProject } from '#features/applications/compose/translate/stack.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';

const COMPOSE = `
services:
  web:
    image: web
    secrets: [private, public, {source: private, target: chosen, mode: 0440}]
secrets: {private: {file: ./private}, public: {file: ./public}}
`;
const OWNER = { uid: userInfo().uid, gid: userInfo().gid };
const PRIVATE = { source: 'shop_private', target: '/run/secrets/private' };
const OTHERS = [
  { source: 'shop_public', target: '/run/secrets/public' },
  { source: 'shop_private', target: 'chosen', mode: '0440' },
];

const inFolder = (directory: string) => localOptions({ file: [join(directory, 'compose.yaml')], projectName: 'shop' });
const secretsOf = (options: LoadOptions) => translateProject(loadProject(options)).tasks[0]?.spec.secrets;

function deployed(composeMode: number) {
  const directory = mkdtempSync(join(tmpdir(), 'permissions-'));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  for (const [name, mode] of Object.entries({ 'compose.yaml': composeMode, private: 0o640, public: 0o644 })) {
    writeFileSync(join(directory, name), name === 'compose.yaml' ? COMPOSE : 'value');
    chmodSync(join(directory, name), mode);
  }
  const options = inFolder(directory);
  const project = { ...loadProject(options), knownVolumes: {} };
  const plan = planMounts(project, serviceMounts(project));
  const stored = captureProject(options, project, plan, { values: new Map(), replication: undefined });
  const checkOut = async (one: StoredProject): Promise<string> => {
    const spies = [process.stdout, process.stderr].map((stream) => vi.spyOn(stream, 'write').mockReturnValue(true));
    const client = { get: async () => ({ revision: 1, project: one, seeds: {} }) };
    await checkout(client as never, 'shop', join(directory, 'new'));
    for (const spy of spies) spy.mockRestore();
    return join(directory, 'new');
  };
  return { options, stored, checkOut };
}

it("gives a secret its file's mode and owner, from the folder, the stored files and a checkout", async () => {
  const { options, stored, checkOut } = deployed(0o644);
  const directory = await checkOut(stored);
  for (const source of [options, storedOptions('shop', stored), inFolder(directory)])
    expect(secretsOf(source)).toEqual([{ ...PRIVATE, ...OWNER, mode: '0640' }, ...OTHERS]);
  chmodSync(join(directory, 'private'), 0o400);
  expect(secretsOf(inFolder(directory))?.[0]).toMatchObject({ mode: '0400' });
});

it.each([0o600, 0o640])('checks out a Compose file with its mode %i', async (mode) => {
  const { stored, checkOut } = deployed(mode);
  const file = join(await checkOut(stored), 'compose.yaml');
  expect([readFileSync(file, 'utf8'), statSync(file).mode & 0o777]).toEqual([COMPOSE, mode & ~process.umask()]);
});

it('checks out files without stored permissions for their user alone, and leaves their secrets as deployed', async () => {
  const { stored, checkOut } = deployed(0o644);
  const { permissions: _, ...released } = stored;
  const directory = await checkOut(released);
  expect(statSync(join(directory, 'compose.yaml')).mode & 0o777).toBe(0o600);
  expect(secretsOf(inFolder(directory))).toEqual([PRIVATE, ...OTHERS]);
});
