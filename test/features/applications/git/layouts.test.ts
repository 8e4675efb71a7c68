import { once } from 'node:events';
import * as fs from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { beforeAll, describe, expect, test } from 'vitest';
import type { ProjectView } from '#features/applications/compose/schemas.ts';
import { environmentFrom } from '#features/applications/git/cli/environment-options.ts';
import { openCredentials } from '#features/applications/git/credentials.ts';
import type { Environment } from '#features/applications/git/model.ts';
import { Checkout } from '#features/applications/git/runner/checkout.ts';
import { assignmentOf, variablesIn } from '#features/applications/git/runner/env-files.ts';
import { clientOf, GitProject } from '#features/applications/git/runner/project.ts';
import type { Requests } from '#features/applications/git/runner/protocol.ts';
import { scan } from '#features/applications/git/runner/scan.ts';
import { assignNames } from '#features/applications/git/runner/stack-names.ts';
import type { RepositoryChange } from '#features/applications/git/schemas.ts';
import { withChange } from '#features/applications/git/service/settings.ts';
import { type Files, GitServer, writeFiles } from '#test/fixtures/git-server.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const compose = (fields = '', top = '') => `services:\n  app:\n    image: app:1\n${fields && `    ${fields}\n`}${top}`;

let base = '';
const newDirectory = () => fs.mkdtempSync(join(base, 'd'));
beforeAll(async () => {
  base = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'git-layouts-')));
  const body = JSON.stringify({ error: { code: 'not_found', message: 'no stack' } });
  const api = createServer(({ url = '' }, response) =>
    /\/(tasks|imported-binds)$/.test(url)
      ? response.end('{"items":[]}')
      : response.writeHead(404, { 'content-type': 'application/json' }).end(body),
  );
  await once(api.listen(join(base, 'api.sock')), 'listening');
  return () => {
    api.close().closeAllConnections();
    fs.rmSync(base, { recursive: true, force: true });
  };
});

function repositoryWith(files: Files) {
  const server = new GitServer(newDirectory());
  server.push('First', files);
  const source = (environment: Environment = {}) => ({
    ...{ socket: join(base, 'api.sock'), gitDir: server.bare, commit: 'main' },
    ...{ root: join(newDirectory(), 'home'), environment },
  });
  const scanOf = (patterns: string[], more: Partial<Requests['scan']> = {}) =>
    scan({ source: source(), patterns, known: [], cluster: { foreign: [], deployed: [] }, ...more });
  /** `stored` has the fields of a project that was adopted from the clone /srv/home. */
  async function load(path: string, environment: Environment = {}, stored?: object) {
    const settings = { composeFiles: [], envFiles: [], profiles: [], storage: [], hostPaths: {}, variables: {} };
    const project = { ...settings, directory: `/srv/home/${path}`, files: [], resources: {}, binds: {}, ...stored };
    const view = stored && ({ revision: 1, project, seeds: {} } as ProjectView);
    const given = source(environment);
    const files = new GitProject(await Checkout.create(given), { stack: 'shop', path, fromGit: [] }, view);
    return (await files.load(clientOf(given))).project;
  }
  return {
    ...{ source, scanOf, load },
    names: async (...args: Parameters<typeof scanOf>) =>
      Object.fromEntries((await scanOf(...args)).stacks.map(({ path, stack }) => [path, stack])),
    variables: async (...args: Parameters<typeof load>) => (await load(...args)).services.get('app')?.environment,
  };
}

describe.skipIf(lacks('program:git'))('one file for each stack', () => {
  let repository: ReturnType<typeof repositoryWith>;
  beforeAll(() => {
    repository = repositoryWith({
      'stacks/plex.yml': compose('environment: [TZ]'),
      'stacks/docker-compose.sonarr.yml': compose(),
      'stacks/named.yml': compose('', 'name: other\n'),
      'stacks/plex.override.yml': compose(),
      'stacks/prometheus.yml': 'scrape_configs: []\n',
      'stacks/.env': 'TZ=UTC\n',
    });
  });

  test('is named by its file or its name:, and other YAML files are left out', async () => {
    expect(await repository.names(['stacks/*.yml'])).toEqual({
      'stacks/docker-compose.sonarr.yml': 'sonarr',
      'stacks/named.yml': 'other',
      'stacks/plex.yml': 'plex',
    });
  });

  test('reads the .env beside it', async () => {
    expect(await repository.variables('stacks/plex.yml')).toEqual({ TZ: 'UTC' });
  });

  test('is linked to the stack that was started from it with -p', async () => {
    const cluster = { foreign: [], deployed: [{ name: 'media', source: '/srv/home/stacks/plex.yml' }] };
    expect(await repository.names(['stacks/plex.yml'], { cluster })).toEqual({ 'stacks/plex.yml': 'media' });
  });

  test('needs a pattern with an extension, and each pattern that finds nothing is reported', async () => {
    expect(await repository.scanOf(['stacks/*'])).toEqual({
      stacks: [],
      warnings: [expect.stringMatching(/^no folder that matches stacks\/\* .* --path 'stacks\/\*\.yml' would find$/)],
    });
    expect((await repository.scanOf(['stacks/*.{yml,yaml}', 'more/*.yml'])).warnings).toEqual([
      'no file that matches more/*.yml is a Compose file',
    ]);
  });

  test.each([
    ['/compose.yaml', 'stacks/*'],
    ['.yml', 'stacks/*.yml'],
  ])('or one folder: the suggested pattern finds the most stacks (NAME%s)', async (ending, pattern) => {
    const paths = ['hosts/nas/dns', 'stacks/a', 'stacks/b', 'tools/c'];
    const { scanOf } = repositoryWith(Object.fromEntries(paths.map((path) => [path + ending, compose()])));
    expect((await scanOf(['stack/*'])).warnings).toEqual([expect.stringContaining(`--path '${pattern}' would find`)]);
  });

  test('with the usual name stands for its folder', async () => {
    const { names } = repositoryWith({ 'apps/shop/compose.yaml': compose() });
    expect(await names(['apps/*/compose.yaml'])).toEqual({ 'apps/shop': 'shop' });
  });
});

describe('a folder for each host', () => {
  const [NAS, PI] = ['hosts/nas/proxy', 'hosts/pi/proxy'];
  const named = (paths: string[], more: Partial<Parameters<typeof assignNames>[1]> = {}) => {
    const candidates = paths.map((path) => ({ path, declared: 'proxy', isFile: false }));
    const names = assignNames(candidates, { repository: 'home', known: [], foreign: [], deployed: [], ...more });
    return paths.map((path) => names.get(path));
  };

  test.skipIf(lacks('program:git'))('gives each folder a stack, without a warning', async () => {
    const { scanOf } = repositoryWith({ [`${NAS}/compose.yaml`]: compose(), [`${PI}/compose.yaml`]: compose() });
    expect(await scanOf(['hosts/*/*'])).toMatchObject({
      stacks: [{ stack: 'proxy' }, { stack: 'pi-proxy', path: PI, sharedName: 'proxy' }],
      warnings: [],
    });
  });

  test('links each adopted stack to the folder that it came from', () => {
    const from = (name: string, path: string) => ({ name, source: `/srv/home/${path}/compose.yaml,/srv/more.yaml` });
    expect(named([NAS, PI], { deployed: [from('proxy', PI)] })).toEqual(['nas-proxy', 'proxy']);
    expect(named([NAS, PI], { deployed: [from('edge', NAS), from('proxy2', PI)] })).toEqual(['edge', 'proxy2']);
  });

  test.each([[['compose.yaml']], [[]]])(
    "never gives one host's stack to another's folder (from git: %j)",
    (fromGit) => {
      const known = [
        { stack: 'proxy', path: NAS, fromGit: ['compose.yaml'] },
        { stack: 'pi-proxy', path: PI, sharedName: 'proxy', fromGit },
      ];
      expect(named([PI], { known })).toEqual(['pi-proxy']);
      expect(named(['hosts/a/proxy', NAS, PI], { known })).toEqual(['a-proxy', 'proxy', 'pi-proxy']);
    },
  );

  test('also avoids the names of other repositories, and of equal folders further up', () => {
    expect(named(['proxy'], { foreign: ['proxy'] })).toEqual(['home-proxy']);
    const paths = ['a', 'b', 'c'].map((host) => `${host}/apps/proxy`);
    expect(named(paths)).toEqual(['proxy', 'apps-proxy', 'c-apps-proxy']);
  });
});

describe.skipIf(lacks('program:git'))("a repository's variables", () => {
  let repository: ReturnType<typeof repositoryWith>;
  beforeAll(() => {
    repository = repositoryWith({
      'nas/shop/compose.yaml': compose('environment: [A, B, C, D]'),
      'nas/shop/.env': 'A=git\n',
      'notes/compose.yaml': compose('environment: [C]'),
      'parent/compose.yaml': compose('env_file: ../.env'),
      'absolute/compose.yaml': compose('env_file: /srv/home/.env'),
    });
  });
  const envFile = (path: string, text: string) => ({ path, role: 'env', text });

  test("lose to a stack's own, and the nearest env file wins", async () => {
    const environment = {
      variables: { A: 'variable', B: 'variable', C: 'variable', D: 'variable' },
      envFiles: { 'nas/.env': { text: 'C=nas' }, '.env': { text: 'C=top\nB=top' }, 'pi/.env': { text: 'D=pi' } },
    };
    const stored = { files: [envFile('.env', 'B=cluster\n')] };
    const expected = { A: 'git', B: 'cluster', C: 'nas', D: 'variable' };
    expect(await repository.variables('nas/shop', environment, stored)).toEqual(expected);
    expect(await repository.variables('notes', environment)).toEqual({ C: 'top' });
  });

  test('reach only the files of the stacks that use them, with those that they refer to', async () => {
    const text = 'KEY=1\nOTHER=hunter2\nURL=$OTHER\nC=db://$KEY\nCOMPOSE_PROFILES=all\n';
    const { sources } = await repository.load('notes', { envFiles: { '.env': { text } } });
    expect([...sources.values()].filter(({ role }) => role === 'env')).toEqual([
      { role: 'env', text: 'KEY=1\nC=db://$KEY\n' },
    ]);
  });

  test("replace an adopted stack's copy of the shared file, however the stack names it", async () => {
    const environment = { envFiles: { '.env': { text: 'C=new', origin: '/srv/home/.env' } } };
    const files = [envFile('../.env', 'C=old\n')];
    for (const [path, stored] of [
      ['parent', { files }],
      ['absolute', { files }],
      ['absolute', undefined],
      ['notes', { files, envFiles: ['../.env'] }],
    ] as const)
      expect(await repository.variables(path, environment, stored), path).toEqual({ C: 'new' });
  });

  test("do not become the stack's own once they are stored with it", async () => {
    const stored = { files: [envFile('.env.repository', 'C=old\n')], envFiles: ['.env.repository'] };
    expect(await repository.variables('notes', { variables: { C: 'new' } }, stored)).toEqual({ C: 'new' });
    expect((await repository.variables('notes', {}, stored))?.C).not.toBe('old');
  });

  test('change the digests of the stacks that use them, and no other', async () => {
    const digests = async (variables: Record<string, string>) =>
      (await repository.scanOf(['notes', 'nas/*'], { source: repository.source({ variables }) })).stacks;
    const before = await digests({});
    const changedBy = async (variables: Record<string, string>) =>
      (await digests(variables)).flatMap(({ stack, digest }, i) => (digest === before[i]?.digest ? [] : stack));
    expect(await changedBy({ A: 'own value wins', UNUSED: '1' })).toEqual([]);
    expect(await changedBy({ D: '1' })).toEqual(['shop']);
    expect(await changedBy({ C: '1' })).toEqual(['shop', 'notes']);
  });

  test('keep any value', async () => {
    const value = fc.string({ unit: fc.constantFrom(...'"\'\\$\n\r\t #{}=`an0é'), maxLength: 12 });
    const isKept = (text: string) => variablesIn(assignmentOf(['KEY', text]))?.get('KEY') === text;
    await fc.assert(fc.property(value, isKept), { seed: 1, numRuns: 300 });
  });
});

describe("a change of a repository's variables", () => {
  const KEYS = [new Uint8Array(32)];
  const api = { dataKeys: KEYS, clock: { wall: () => 0 } } as never;
  const added = (change: RepositoryChange) =>
    withChange(api, 'home', undefined, { url: 'https://a.example/b', ...change });

  test('is stored encrypted, and keeps what it does not name', async () => {
    const first = await added({ variables: { A: 'hunter2', B: '2' }, envFiles: { './.env': { text: 'C=hunter2' } } });
    const second = await withChange(api, 'home', first, { variables: { B: null } });
    const third = await withChange(api, 'home', second, { pollMs: 5000 });
    expect(openCredentials(KEYS, third)).toEqual({
      variables: { A: 'hunter2' },
      envFiles: { '.env': { text: 'C=hunter2' } },
    });
    expect(JSON.stringify(first) + Buffer.from(first.sealed).toString()).not.toContain('hunter2');
  });

  test.each<[RepositoryChange, string]>([
    [{ variables: { 'A B': '1' } }, 'variables: expected names'],
    [{ variables: { COMPOSE_FILE: 'a' } }, 'variables: expected names'],
    [{ variables: { A: null } }, 'variables: the repository has no A'],
    [{ envFiles: { 'stacks/': { text: '' } } }, 'envFiles: expected the path of a file'],
    [{ variables: { A: 'x'.repeat(40_000) } }, 'may have 32'],
  ])('is refused in case %$', (change, message) => expect(added(change)).rejects.toThrow(message));

  test('takes an env file by its place in the clone, and refuses one with a mistake', async () => {
    const clone = newDirectory();
    writeFiles(clone, { '.git/HEAD': '', 'nas/.env': 'A=1\n', 'broken.env': 'A="1\n' });
    const file = join(clone, 'nas/.env');
    expect(await environmentFrom({ envFile: [file, `/etc/all.env=${file}`], env: ['A=b=c'] })).toEqual({
      variables: { A: 'b=c' },
      envFiles: { 'nas/.env': { text: 'A=1\n', origin: file }, '/etc/all.env': { text: 'A=1\n' } },
    });
    await expect(environmentFrom({ envFile: [join(clone, 'broken.env')] })).rejects.toThrow('open quote');
  });
});
