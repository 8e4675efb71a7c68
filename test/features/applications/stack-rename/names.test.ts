import { expect, test } from 'vitest';
import { namesInFiles, stackFromFiles } from '#features/applications/compose/edited-project.ts';
import type { StoredProject } from '#features/applications/compose/files-schemas.ts';
import { NewNames } from '#features/applications/stack-rename/service/names.ts';
import { importSeed } from '#features/data/project-volumes/document.ts';

// The oracle is the translation of the same files under the new name, which is what the next `up` deploys.

const FILE = `
services:
  db:
    image: postgres
    volumes: ['rows:/rows', '/scratch', './conf:/conf:ro', 'fixed:/fixed', 'old:/old']
    networks: [back, kept]
  web:
    image: web
    depends_on: [db]
    links: ['db:database']
    volumes: ['./uploads:/uploads', 'cache:/shop_cache']
    networks: [default, back]
    ports: ['8080:80']
  worker: {image: web, network_mode: 'service:web', volumes: ['cache:/cache']}
volumes: {rows: {}, cache: {}, fixed: {name: shop_fixed}, old: {name: legacy, external: true}}
networks: {back: {}, kept: {name: shop_kept}}
`;
const STORED: StoredProject = {
  directory: '/srv/shop',
  files: [{ path: 'compose.yaml', role: 'compose', text: FILE }],
  composeFiles: [],
  envFiles: [],
  profiles: [],
  storage: [],
  variables: {},
  hostPaths: {},
  resources: {},
  binds: {},
};

function translate(name: string) {
  const edit = { name, stored: STORED, removeOrphans: false, deployed: [], choices: undefined, importedBinds: [] };
  const { tasks, project, holdings } = stackFromFiles(
    { ...edit, hostBinds: [], seeds: {}, knownVolumes: {}, images: [], dockerNetworks: {} },
    { networkOf: () => undefined, newestSeed: (seed) => seed },
  );
  const volumes = Object.fromEntries(
    holdings.flatMap(({ volume, dockerName }) => (dockerName ? [[volume, { name: dockerName }]] : [])),
  );
  const deployed = { seeds: {}, images: [], dockerNetworks: {}, volumes };
  return { specs: tasks.map(({ spec }) => spec), project: { ...project, deployed } };
}

function namesFor(to: string): NewNames {
  const { specs, project } = translate('shop');
  const declared = namesInFiles({ name: to, stored: project });
  return new NewNames({ from: 'shop', to, specs, tasks: [], projects: [project], paths: [], declared });
}

test.each(['store', 'a', 'shop-eu', 'shop_2'])('a project that is renamed to %s is what up would deploy', (to) => {
  const { specs, project } = translate('shop');
  const names = namesFor(to);
  expect({ specs: specs.map((spec) => names.spec(spec)), project: names.project(project) }).toEqual(translate(to));
});

test('the names of other stacks stay, although they begin alike', () => {
  const names = namesFor('store');
  const [spec = expect.unreachable()] = translate('shop').specs;
  expect(names.spec({ ...spec, runsWith: 'shop-eu-vpn' }).runsWith).toBe('shop-eu-vpn');
  expect(names.seed(importSeed('shop-eu', '/srv'))).toBe(importSeed('shop-eu', '/srv'));
  expect(names.seed(importSeed('shop', '/srv'))).toBe(importSeed('store', '/srv'));
});
