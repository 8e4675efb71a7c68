import { expect, it } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { keptByDocker } from '#features/applications/compose/cli/down-volumes.ts';
import { otherNames, renameWarnings } from '#features/applications/compose/cli/other-names.ts';
import { findExistingData } from '#features/applications/compose/cli/up-engine.ts';
import { serviceMounts, translateProject } from '#features/applications/compose/translate/stack.ts';
import { abandonedBinds } from '#features/data/project-volumes/client.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { withEnvironment } from '#test/fixtures/environment.ts';
import { load, web } from './project.ts';

const fileOf = (mounts: string): string =>
  `${web(`volumes: ${JSON.stringify(mounts.split(' '))}`)}\nvolumes: {own: {}, ext: {external: true}}`;

function planOf(mounts: string) {
  const project = load(fileOf(mounts));
  return planMounts(project, serviceMounts(project));
}
const volumesOf = (mounts: string): string[] => planOf(mounts).holdings.map(({ volume }) => volume);

it('down -v names writable binds and external volumes, and binds also without the file', () => {
  const mounts = './db:/a ./conf:/b:ro own:/c ext:/d /anonymous';
  const kept = (text?: string) =>
    keptByDocker('shop', volumesOf(mounts), {
      cwd: '/shop',
      environment: {},
      readFile: (path) => (path === '/shop/compose.yaml' ? text : undefined),
    });
  expect(kept(fileOf(mounts))).toEqual(['/shop/db', 'the external volume ext']);
  expect(kept()).toEqual([expect.stringContaining('shop-db-'), expect.stringContaining('shop-conf-')]);
});

it.each([
  ['./data/db:/a', './storage:/a', true],
  ['./data/db:/a', './data/db:/a ./data:/backup:ro', true],
  ['./data/db:/a ./data:/b', './data/db:/a', true],
  ['./db:/a', './db:/elsewhere ./new:/b', false],
  ['./db:/a ./old:/b', './db:/a ./conf:/b:ro', false],
  ['own:/a /anonymous', './db:/a', false],
])('from %s to %s, data of a bind is left behind: %s', (before, after, isAbandoned) => {
  expect(abandonedBinds(planOf(after), volumesOf(before)) !== undefined).toBe(isAbandoned);
});

it.each([
  ['a renamed service', 'own:/a', ['remove old', 'create web'], ['/image']],
  ['a removed service', 'own:/a', ['remove old'], []],
  ['a renamed volume', 'ext:/a', ['update old'], ['/a']],
  ['a volume at another path', 'own:/b', ['update old'], []],
])('names the data that is left behind by %s', async (_, mounts, actions, paths) => {
  const [own, bind] = volumesOf('own:/a ./db:/db');
  const volumes = [{ name: own, path: '/a' }, { name: bind, path: '/db' }, imageVolumeAt('/image')];
  const client = { get: async () => ({ items: [{ id: 'old.0', task: 'old', backups: 1, volumes }] }) };
  const steps = actions
    .map((text) => text.split(' '))
    .map(([action, task]) => ({ action, task, fields: action === 'update' ? ['volumes'] : [] }));
  expect(await renameWarnings(client as never, planOf(mounts), steps as never)).toEqual(
    paths.map((path) => expect.stringContaining(`old.0 at ${path} is no longer mounted`)),
  );
});

it.each([
  ['the same service', 'old-web', ['old_own'], ['old']],
  ['a service that shared its volumes', 'old-web.volumes', ['old_own'], ['old']],
  ['a group that the file no longer has', 'my-old-all.group', ['my-old_own', 'my-old_ext'], ['my-old']],
  ['an unknown group with only some of the volumes', 'old-all.group', ['old_own'], []],
  ['an unknown group with more volumes', 'old-all.group', ['old_own', 'old_ext', 'old_more'], []],
  ['an unknown group that runs another service', 'busy-all.group', ['busy_own', 'busy_ext'], []],
  ['another service', 'old-db', ['old_own', 'old_ext'], []],
])('looks for the project under another name, in %s', async (_, task, volumes, names) => {
  const project = task.slice(0, task.lastIndexOf('-'));
  const answers: Record<string, unknown[]> = {
    '/v1/volumes': [{ task }],
    [`/v1/mounts/projects/${project}`]: [...volumes],
    '/v1/mounts/projects/busy/tasks': [{ service: 'db' }],
  };
  const get = async (route: string) => ({ items: answers[route] ?? [] });
  expect(await otherNames({ get } as never, load(fileOf('own:/a ext:/b')))).toEqual(names);
});

it('finds the project under another name from before it had a group', async () => {
  const get = async (route: string) => ({
    items: route === '/v1/volumes' ? [{ task: 'old-web' }] : route.endsWith('/old') ? ['old_own'] : [],
  });
  const project = load(`${fileOf('own:/a')}\nx-task-org: {group: all}`);
  expect(await otherNames({ get } as never, project)).toEqual(['old']);
});

it('takes a peer that does not answer for one without data only in a dry run', async () => {
  const project = load(fileOf('own:/a'));
  const deployment = {
    project,
    draft: translateProject(project),
    imports: [],
    withheld: [],
    steps: [{ action: 'create' }],
  };
  const find = (dryRun: boolean) =>
    withEnvironment({ DOCKER_HOST: 'unix:///nonexistent/docker.sock' }, () =>
      findExistingData(new ApiClient({ host: 'unix:/nonexistent/api.sock' }), deployment as never, { dryRun } as never),
    );
  expect((await find(true)).view).toEqual({ engine: null, otherNames: [] });
  await expect(find(false)).rejects.toMatchObject({ code: 'unreachable' });
});
