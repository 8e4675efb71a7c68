import { expect, it } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { keptByDocker } from '#features/applications/compose/cli/down-volumes.ts';
import { folderId } from '#features/applications/compose/cli/identity.ts';
import { otherNames } from '#features/applications/compose/cli/other-names.ts';
import { findExistingData } from '#features/applications/compose/cli/up-engine.ts';
import { serviceMounts, translateProject } from '#features/applications/compose/translate/stack.ts';
import { planMounts } from '#features/data/project-volumes/document.ts';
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

/** A peer whose other stacks came from a folder that is gone, and run the service `web` on `image`. */
const peerWith = (items: (route: string) => unknown[], image = 'a') => ({
  get: async (route: string) =>
    /^\/v1\/stacks\/[^/]+$/.test(route)
      ? { source: '/gone/compose.yaml', tasks: [{ service: 'web', image }] }
      : { items: items(route) },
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
  const client = peerWith((route) => answers[route] ?? []);
  expect(await otherNames(client as never, load(fileOf('own:/a ext:/b')))).toEqual(names);
});

const oldWeb = (route: string): unknown[] =>
  route === '/v1/volumes' ? [{ task: 'old-web' }] : route.endsWith('/old') ? ['old_own'] : [];

it('finds the project under another name from before it had a group', async () => {
  const project = load(`${fileOf('own:/a')}\nx-task-org: {group: all}`);
  expect(await otherNames(peerWith(oldWeb) as never, project)).toEqual(['old']);
});

it('does not take another project for this one because a service and a volume have the same names', async () => {
  expect(await otherNames(peerWith(oldWeb, 'postgres') as never, load(fileOf('own:/a')))).toEqual([]);
});

it("finds a project whose only data is in its image's volumes by its folder alone", async () => {
  const project = { ...load(web()), directory: import.meta.dirname };
  const find = (id: string | undefined) => {
    const get = async () => ({ items: [{ task: 'old-web', backups: 1 }], folders: [{ id }] });
    return otherNames({ get } as never, project);
  };
  expect(await find(folderId(project.directory))).toEqual(['old']);
  expect(await find('another')).toEqual([]);
});

it('takes a peer that does not answer for one without data only in a dry run', async () => {
  const project = load(fileOf('own:/a'));
  const deployment = {
    project,
    draft: translateProject(project),
    imports: [],
    withheld: [],
    plan: { steps: [{ action: 'create' }] },
  };
  const find = (dryRun: boolean) =>
    withEnvironment({ DOCKER_HOST: 'unix:///nonexistent/docker.sock' }, () =>
      findExistingData(new ApiClient({ host: 'unix:/nonexistent/api.sock' }), deployment as never, { dryRun } as never),
    );
  expect((await find(true)).view).toEqual({ engine: null, otherNames: [] });
  await expect(find(false)).rejects.toMatchObject({ code: 'unreachable' });
});
