import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { createState } from '#core/state/snapshot.ts';
import { namedData } from '#features/applications/compose/cli/down-volumes.ts';
import { localOptions } from '#features/applications/compose/cli/local-options.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { fateOf, selectNamedData } from '#features/applications/compose/service/named-data.ts';

const FILE = `
name: photos
services:
  app: {image: a, volumes: ["library:/data"]}
  tool: {image: a, profiles: [tools], volumes: ["cache:/cache"]}
volumes: {library: , cache: , unused: }`;

function named(text: string, flags: { projectName?: string; hasFileFlag?: boolean; profile?: string[] } = {}) {
  const dir = mkdtempSync(join(tmpdir(), 'down-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const path = join(dir, 'compose.yaml');
  writeFileSync(path, text);
  const options = localOptions({ file: flags.hasFileFlag ? [path] : [], projectDirectory: dir, ...flags });
  return namedData({ get: async () => ({}) } as never, options);
}

it('a file names the volumes that its services mount, in the enabled profiles', async () => {
  const app = { volumes: ['photos_library'], tasks: ['photos-app'] };
  const all = { volumes: ['photos_library', 'photos_cache'], tasks: ['photos-app', 'photos-tool'] };
  expect(await named(FILE)).toEqual(app);
  expect(await named(FILE, { projectName: 'photos', hasFileFlag: true })).toEqual(app);
  expect(await named(FILE, { profile: ['tools'] })).toEqual(all);
});

it('all data is meant with -p alone, and with a file that cannot be read', async () => {
  expect(await named(FILE, { projectName: 'photos' })).toBeUndefined();
  expect(await named('name: photos\nservices: 3')).toBeUndefined();
});

const IMAGE_VOLUME = 'volume/image-var-lib-12345678';

it.each([
  ['only named volumes', ['volume/a', IMAGE_VOLUME], true, 'delete'],
  ['a named volume, under a service that was renamed', ['volume/a', IMAGE_VOLUME], false, 'delete'],
  ["only an image's volume, under a service of the file", [IMAGE_VOLUME], true, 'delete'],
  ["only an image's volume, under another service", [IMAGE_VOLUME], false, 'keep'],
  ['only another volume, under a service of the same name', ['volume/b'], true, 'keep'],
  ['a named volume and another', ['volume/a', 'volume/b'], false, 'split'],
  ["another volume and an image's, under a service of the file", ['volume/b', IMAGE_VOLUME], true, 'split'],
  ['unknown volumes, under another service', [], false, 'keep'],
])('a data set with %s', (_, parts, isTaskNamed, action) => {
  expect(fateOf(parts, ['a'], isTaskNamed).action).toBe(action);
});

it("keeps a removed task's data if no machine can list its volumes", async () => {
  const state = createState();
  state.tables.set(stacks.prefix, new Map([['photos', { dataOwners: ['photos-app'] }]]));
  state.dataSets.set('photos-app.0' as never, { id: 'photos-app.0', backups: [{}], branches: [] } as never);
  const named = { stack: 'photos', unsaved: [], services: [], volumes: ['photos_a'], tasks: ['photos-app'] };
  const select = (partsIn: () => Promise<string[]>) => selectNamedData(state, { partsIn } as never, named);
  expect(await select(async () => ['volume/photos_a'])).toBe('all');
  expect(await select(() => Promise.reject(new Error('its holder is away')))).toEqual({
    deleted: [],
    kept: ['the data of photos-app'],
    warnings: [expect.stringContaining('its holder is away')],
  });
});
