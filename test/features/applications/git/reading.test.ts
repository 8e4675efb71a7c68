import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import type { ProjectView } from '#features/applications/compose/schemas.ts';
import { openCredentials } from '#features/applications/git/credentials.ts';
import { describeError, mayPass } from '#features/applications/git/errors.ts';
import { GIT_LIMITS, type Repository } from '#features/applications/git/model.ts';
import { alignBind } from '#features/applications/git/runner/binds.ts';
import { Checkout } from '#features/applications/git/runner/checkout.ts';
import { partFromGit, variablesIn, withClusterVariables } from '#features/applications/git/runner/env-files.ts';
import { GitProject } from '#features/applications/git/runner/project.ts';
import { scan } from '#features/applications/git/runner/scan.ts';
import type { RepositoryChange } from '#features/applications/git/schemas.ts';
import { Clone } from '#features/applications/git/service/clone.ts';
import { withChange } from '#features/applications/git/service/settings.ts';
import { protocolOf } from '#features/applications/git/url.ts';
import { TaskOrgError } from '#model/errors.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { type Files, GIT_NEEDS, GIT_TOKEN, GitServer, serve, writeFiles } from '#test/fixtures/git-server.ts';
import { isRoot } from '#test/fixtures/edited-trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const KEYS = [new Uint8Array(32)];
const SECRET = 'hunter2';
const API = { dataKeys: KEYS, clock: { wall: () => 0 } } as never;
/** The routes that answer for a stack that does not exist. */
const EMPTY_LISTS = /\/(tasks|imported-binds)$/;
const NOT_DEPLOYED = {
  get: async (path: string) =>
    EMPTY_LISTS.test(path) ? { items: [] } : Promise.reject(new TaskOrgError('not_found', 'no stack')),
} as unknown as ApiClient;

const settings = (change: RepositoryChange, before?: Repository) => withChange(API, 'home', before, change);
/** The line that a user would see. */
const failureOf = (work: Promise<unknown>) => work.then(() => 'it succeeded', describeError);
const compose = (fields = '', top = '') => `services:\n  app:\n    image: app:1\n${fields && `    ${fields}\n`}${top}`;

let base = '';
const newDirectory = () => fs.mkdtempSync(join(base, 'd'));
beforeAll(() => {
  base = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'git-reading-')));
  return () => fs.rmSync(base, { recursive: true, force: true });
});

describe('a URL', () => {
  test.each([
    ['git@git.example:me/home.git', 'ssh'],
    ['git.example:home.git', 'ssh'],
    ['ssh://git@git.example:2222/home.git', 'ssh'],
    ['https://git.example/home.git', 'https'],
    ['http://127.0.0.1:3000/home.git', 'http'],
  ])('%s uses %s', (url, protocol) => expect(protocolOf(url)).toBe(protocol));

  test.each([
    ...['', '/srv/home.git', 'file:///srv/home.git', 'git://git.example/home.git', 'ext::true', '-x:home.git']
      .concat('git.example:-x', 'ssh://-x/home.git', 'https:git.example', `https://git.example/home.git?t=${SECRET}`)
      .map((url) => [url, 'expected git@HOST:PATH']),
    [`https://git.example/home.git ${SECRET}`, 'without spaces'],
    [`https://${SECRET}@git.example/home.git`, '--token-file'],
    [`ssh://me:${SECRET}@git.example/home.git`, '--token-file'],
    ['http://git.example/home.git', 'anybody on the network'],
  ])("'%s' is refused without being quoted", async (url, text) => {
    const message = await failureOf(settings({ url }));
    expect([message.includes(text), message.includes(SECRET)], message).toEqual([true, false]);
  });
});

describe.skipIf(lacks('program:ssh-keygen'))("a repository's settings", () => {
  const [WEB, SSH] = ['https://git.example/home.git', 'git@git.example:home.git'];

  test.each<[RepositoryChange, string]>([
    [{ ref: 'refs/heads/a..b' }, 'is not the name of a git branch or a tag'],
    [{ ref: 'refs/heads/-x' }, 'is not the name of a git branch or a tag'],
    [{ paths: ['a/../../b'] }, 'path: expected folders of the repository'],
    [{ paths: ['/srv'] }, 'path: expected folders of the repository'],
    [{ token: `${SECRET}\nmore` }, 'token: expected one line'],
    [{ sopsKey: SECRET }, 'AGE-SECRET-KEY-'],
    [{ ca: SECRET }, 'ca: expected certificates in PEM'],
    [{ newKey: true }, 'newKey: it is only for an SSH URL'],
    [{ url: SSH, token: SECRET }, 'token: it is only for an https:// URL'],
    [{ url: SSH, hostKey: SECRET }, 'hostKey: expected a public key'],
    [{ url: SSH, sshKey: SECRET }, 'sshKey: expected a private key'],
    [{ policy: { window: { cron: 'nightly', timezone: 'UTC', windowMs: 1000 } } }, 'cron'],
  ])('refuse %j', async (change, text) => {
    const message = await failureOf(settings({ url: WEB, ...change }));
    expect([message.includes(text), message.includes(SECRET)], message).toEqual([true, false]);
  });

  test.each<[RepositoryChange, string | undefined]>([
    [{ paths: ['./stacks/*/'] }, SECRET],
    [{ url: 'https://git.example/other.git' }, SECRET],
    [{ url: 'https://git.example:8443/home.git' }, undefined],
    [{ url: 'https://other.example/home.git' }, undefined],
    [{ url: 'https://other.example/home.git', token: 'new' }, 'new'],
  ])('have a token only for the server that it was given for: %j', async (change, token) => {
    const after = await settings(change, await settings({ url: WEB, token: SECRET, paths: ['stacks/*'] }));
    expect([openCredentials(KEYS, after).token, after.paths]).toEqual([token, ['stacks/*']]);
    expect(Buffer.from(after.sealed).includes(SECRET)).toBe(false);
  });

  test('keep the deploy key until a new one is asked for, and the host key for its server only', async () => {
    const first = await settings({ url: SSH, hostKey: 'git.example ssh-ed25519 AAAA comment' });
    const changes = [
      { url: 'git@git.example:b.git' },
      { url: 'git@b.example:b.git' },
      { hostKey: null },
      { newKey: true },
    ];
    const all = await Promise.all(changes.map((change) => settings(change, first)));
    expect(first.publicKey).toMatch(/^ssh-ed25519 \S+ task-org home$/);
    expect(all.map(({ publicKey, hostKey }) => [publicKey === first.publicKey, hostKey])).toEqual([
      [true, 'ssh-ed25519 AAAA'],
      [true, undefined],
      [true, undefined],
      [false, 'ssh-ed25519 AAAA'],
    ]);
  });
});

describe.skipIf(lacks(...GIT_NEEDS))('a clone', () => {
  const cloneOf = (repository: Repository, directory = newDirectory()) =>
    new Clone(directory, repository, openCredentials(KEYS, repository), new AbortController().signal);
  async function fetched(clone: Clone) {
    await clone.fetch(await clone.poll());
    return await clone.head();
  }

  let server: GitServer;
  let web: Repository;
  beforeAll(async () => {
    vi.stubEnv('no_proxy', '127.0.0.1');
    server = new GitServer(newDirectory());
    server.push('First', { 'compose.yaml': compose() });
    const { url, command, ca } = server.https('127.0.0.1', await freePort());
    web = await settings({ url, ca, token: GIT_TOKEN });
    return await serve(command);
  });
  afterAll(() => void vi.unstubAllEnvs());

  test('over SSH needs the deploy key, learns the host key, and refuses another one', async () => {
    const port = await freePort();
    const { url, command } = server.ssh('127.0.0.1', port);
    const stop = await serve(command);
    onTestFinished(stop);
    const [repository, directory] = [await settings({ url }), newDirectory()];
    const first = cloneOf(repository, directory);
    expect(await failureOf(first.poll())).toMatch(/Permission denied.*task-org git key home/);
    const hostKey = (await first.offeredHostKey()) ?? '';
    expect(hostKey.split(' ')).toEqual(fs.readFileSync(server.file('host.pub'), 'utf8').split(' ').slice(0, 2));
    server.authorize(repository.publicKey ?? '');
    expect((await fetched(cloneOf({ ...repository, hostKey })))?.id).toBe(server.git('rev-parse', 'HEAD'));
    expect(fs.statSync(join(first.directory, 'key')).mode & 0o077).toBe(0);
    await stop();
    onTestFinished(await serve(server.ssh('127.0.0.1', port).command));
    const refusal = await failureOf(cloneOf({ ...repository, hostKey }).poll());
    expect(refusal).toMatch(/Host key verification failed.*earlier host key/);
    expect(await cloneOf(repository, directory).poll()).toBe(server.git('rev-parse', 'HEAD'));
  });

  test('over HTTPS needs the token and the CA, and quotes no token', async () => {
    const wrong = await failureOf(cloneOf(await settings({ token: SECRET }, web)).poll());
    expect(wrong).toMatch(/Authentication failed.*--token-file/);
    expect(wrong).not.toContain(SECRET);
    const { ca: _, ...untrusted } = web;
    expect(await failureOf(cloneOf(untrusted).poll())).toMatch(/certificate/);
  });

  test('follows a force-push, has no history, and stores no token', async () => {
    const clone = cloneOf(web);
    expect(await clone.head()).toBeUndefined();
    const id = server.push('Second', { file: '2' });
    expect(await fetched(clone)).toEqual({ id, commit: { id, subject: 'Second' } });
    server.git('reset', '--quiet', '--hard', 'HEAD~1');
    const other = server.push(`\u001b${'é'.repeat(100)}`);
    expect((await fetched(clone))?.commit).toEqual({ id: other, subject: ` ${'é'.repeat(68)}...` });
    expect(server.git('--git-dir', clone.gitDir, 'rev-list', '--count', other)).toBe('1');
    const files = fs
      .readdirSync(clone.directory, { recursive: true, withFileTypes: true })
      .filter((one) => one.isFile());
    expect(files.filter((one) => fs.readFileSync(join(one.parentPath, one.name)).includes(GIT_TOKEN))).toEqual([]);
  });

  test.each([
    ['plain', []],
    ['annotated', ['--annotate', '--message', 'A release']],
  ])('follows a %s tag', async (name, flags) => {
    const id = server.push('Tagged');
    server.git('tag', ...flags, name);
    server.git('push', '--quiet', server.bare, name);
    server.push('Later');
    const head = await fetched(cloneOf({ ...web, ref: `refs/tags/${name}` }));
    expect(head).toEqual({ id: server.git('rev-parse', name), commit: { id, subject: 'Tagged' } });
  });

  test('names a missing branch', async () => {
    const message = await failureOf(cloneOf({ ...web, ref: 'refs/heads/live' }).poll());
    expect(message).toMatch(/^the server has no git branch live; .*--branch NAME/);
  });

  test('that is damaged is made again', async () => {
    const clone = cloneOf(web);
    const head = await fetched(clone);
    for (const pack of fs.globSync(join(clone.gitDir, 'objects/pack/*.pack'))) {
      fs.chmodSync(pack, 0o600);
      fs.truncateSync(pack, 20);
    }
    expect([await clone.head(), await fetched(clone)]).toEqual([undefined, head]);
  });

  test('stops a download at the size limit, and keeps nothing of it', async () => {
    const { sizeBytes } = GIT_LIMITS;
    Object.assign(GIT_LIMITS, { sizeBytes: 64 * 1024 });
    onTestFinished(() => void Object.assign(GIT_LIMITS, { sizeBytes }));
    server.push('Large', { large: randomBytes(100_000) });
    const clone = cloneOf(web);
    await expect(fetched(clone)).rejects.toMatchObject({ code: 'too_large' });
    expect(fs.existsSync(clone.gitDir)).toBe(false);
  });
});

/** A repository with these files and symbolic links. */
function repositoryWith(files: Files, links: Record<string, string> = {}) {
  const server = new GitServer(newDirectory());
  writeFiles(server.work, files);
  for (const [path, target] of Object.entries(links)) fs.symlinkSync(target, join(server.work, path));
  server.push('First');
  const source = (sopsKey?: string) => ({
    ...{ socket: join(base, 'api.sock'), gitDir: server.bare, commit: 'main' },
    ...{ root: join(newDirectory(), 'home'), sopsKey },
  });
  return { server, source, checkout: (sopsKey?: string) => Checkout.create(source(sopsKey)) };
}

/** Commits entries that are not in the working copy, each as `MODE,ID,PATH`. */
function pushEntries(server: GitServer, entries: readonly string[]): void {
  server.git('update-index', '--add', ...entries.flatMap((entry) => ['--cacheinfo', entry]));
  server.git('commit', '--quiet', '--message', 'Entries');
  server.git('push', '--quiet', server.bare, 'HEAD:main');
}

const load = (checkout: Checkout, path: string, view?: ProjectView, fromGit: string[] = []) =>
  new GitProject(checkout, { stack: 'shop', path, fromGit }, view).load(NOT_DEPLOYED);
const variablesOf = async (...args: Parameters<typeof load>) =>
  (await load(...args)).project.services.get('app')?.environment;

describe.skipIf(lacks('program:git'))('a scan', () => {
  beforeAll(async () => {
    const body = JSON.stringify({ error: { code: 'not_found', message: 'no stack' } });
    const api = createServer(({ url = '' }, response) =>
      EMPTY_LISTS.test(url)
        ? response.end('{"items":[]}')
        : response.writeHead(404, { 'content-type': 'application/json' }).end(body),
    );
    await once(api.listen(join(base, 'api.sock')), 'listening');
    return () => void api.close().closeAllConnections();
  });
  type Source = ReturnType<typeof repositoryWith>['source'];
  const scanOf = (source: Source, patterns: string[] = [], known: { stack: string; path: string }[] = []) =>
    scan({
      source: source(),
      patterns,
      known: known.map((one) => ({ ...one, fromGit: [] })),
      cluster: { foreign: [], deployed: [] },
    });
  const digests = async (source: Source) =>
    Object.fromEntries((await scanOf(source)).stacks.map(({ stack, digest }) => [stack, digest]));
  const FILES = {
    'shop/compose.yaml': compose("volumes: ['./conf:/conf:ro', '../shared:/shared:ro']", 'name: shop\n'),
    'shop/conf/site.conf': 'one',
    'notes/compose.yaml': compose("volumes: ['../shared:/shared:ro']", 'include: [../common/db.yaml]\n'),
    'common/db.yaml': 'services: {db: {image: db:1}}',
    'shared/ca.pem': 'one',
  };

  test('gives equal files equal digests, in another repository and in another folder', async () => {
    const { server, source } = repositoryWith({ ...FILES, 'README.md': 'more' });
    server.git('mv', 'shop', 'store');
    server.push('Move');
    const expected = await digests(repositoryWith(FILES).source);
    expect([Object.keys(expected), await digests(source)]).toEqual([['notes', 'shop'], expected]);
  });

  test("changes a digest only for the stack's own inputs", async () => {
    const { server, source } = repositoryWith(FILES);
    let before = await digests(source);
    const changedBy = async (files: Files) => {
      server.push('Change', files);
      const earlier = before;
      before = await digests(source);
      return Object.keys(before).filter((stack) => before[stack] !== earlier[stack]);
    };
    expect(await changedBy({ 'README.md': 'text', 'shop/README.md': 'text' })).toEqual([]);
    expect(await changedBy({ 'shop/conf/site.conf': 'two' })).toEqual(['shop']);
    expect(await changedBy({ 'common/db.yaml': 'services: {db: {image: db:2}}' })).toEqual(['notes']);
    expect(await changedBy({ 'shared/new.pem': 'two' })).toEqual(['notes', 'shop']);
    expect(await changedBy({ 'notes/.env': 'A=1' })).toEqual(['notes']);
    fs.chmodSync(join(server.work, 'shop/conf/site.conf'), 0o755);
    expect(await changedBy({})).toEqual(['shop']);
  });

  test('keeps the name and the folder of a known stack, and says what it ignores', async () => {
    const { server, source } = repositoryWith({
      'stacks/broken/compose.yaml': 'name: [',
      'stacks/copy/compose.yaml': compose('', 'name: shop\n'),
      'stacks/shop/compose.yaml': compose(),
    });
    pushEntries(server, [`160000,${'1'.repeat(40)},stacks/module`]);
    const known = [
      { stack: 'notes', path: 'stacks/broken' },
      { stack: 'shop', path: 'stacks/shop' },
    ];
    expect(await scanOf(source, ['stacks/*'], known)).toMatchObject({
      stacks: [...known, { stack: 'copy-shop', path: 'stacks/copy', sharedName: 'shop' }],
      warnings: ['stacks/module is a submodule, which is not fetched'],
    });
    expect(await scanOf(source)).toEqual({
      stacks: [],
      warnings: [
        "no folder that matches * has a Compose file, but stacks/broken has one, which --path 'stacks/*' would find",
      ],
    });
  });

  test('names a stack at the top after its repository', async () => {
    const { source } = repositoryWith({ 'compose.yaml': compose(), 'old/compose.yaml': compose() });
    expect((await scanOf(source)).stacks).toMatchObject([{ stack: 'home', path: '.' }]);
  });

  test('refuses a commit whose files are too large before it writes any', async () => {
    const { server, source } = repositoryWith({ zeros: Buffer.alloc(1024 ** 2) });
    const id = server.git('rev-parse', 'HEAD:zeros');
    pushEntries(
      server,
      Array.from({ length: 256 }, (_, i) => `100644,${id},copy-${i}`),
    );
    const given = source();
    await expect(Checkout.create(given)).rejects.toMatchObject({ code: 'too_large' });
    expect(fs.readdirSync(given.root)).toEqual([]);
  });
});

describe.skipIf(lacks('program:git'))('a project', () => {
  const OUT = 'leads out of the repository';
  const secretFrom = (file: string) => compose('secrets: [key]', `secrets: {key: {file: ${file}}}`);
  /** OUTSIDE is a directory of this test. Beside the stacks, `link` and `file-link` lead into it. */
  const REFUSED: [what: string, text: string, message: string | RegExp][] = [
    ['an include by an absolute path', 'include: [OUTSIDE/other.yaml]', OUT],
    ['an include through a link', 'include: [../link/other.yaml]', /^link\/\S+ leads out/],
    ['an include whose directory is outside', 'include: [{path: ../base.yaml, project_directory: OUTSIDE}]', OUT],
    ['extends', compose('extends: {file: OUTSIDE/other.yaml, service: app}'), OUT],
    ['an env_file above the checkout', compose('env_file: ../../.index'), OUT],
    ['an env_file that is a link', compose('env_file: ../file-link'), `file-link ${OUT}`],
    ['a label_file', compose('label_file: OUTSIDE/.env'), OUT],
    ["a secret's file", secretFrom('OUTSIDE/.env'), OUT],
    ["a secret's file through a link", secretFrom('../file-link'), `file-link ${OUT}`],
    ["a config's file", compose('configs: [key]', 'configs: {key: {file: ../link/.env}}'), OUT],
    ['a bind above the checkout', compose("volumes: ['../..:/up:ro']"), OUT],
    ['a bind through a link', compose("volumes: ['../link:/data:ro']"), `link ${OUT}`],
    [
      'a copied path of the machine',
      compose("volumes: ['OUTSIDE:/data']\n    x-task-org: {mounts: {/data: copied}}"),
      OUT,
    ],
    [
      'a relative pinned bind',
      compose("volumes: ['./data:/data']\n    x-task-org: {mounts: {/data: pinned}}"),
      /^s\d+\/compose.yaml:4\b.*the clone is never mounted/,
    ],
    ['a submodule', compose("volumes: ['../vendor:/vendor:ro']"), 'vendor/module is a submodule'],
    ['a file in a submodule', 'include: [../vendor/module/compose.yaml]', 'vendor/module is a submodule'],
    ['a file in LFS', secretFrom('../large/model.bin'), 'large/model.bin is stored with Git LFS'],
    ['a build', compose('build: .'), /^s\d+\/compose.yaml:4\b.*images are not built from git/],
    ['a misspelt key', compose('portz: [80]'), /^s\d+\/compose.yaml:4\b.*portz/],
  ];
  let checkout: Checkout;
  beforeAll(async () => {
    const outside = newDirectory();
    writeFiles(outside, { '.env': `KEY=${SECRET}`, 'other.yaml': compose() });
    const repository = repositoryWith(
      {
        ...Object.fromEntries(REFUSED.map(([, text], i) => [`s${i}/compose.yaml`, text.replace('OUTSIDE', outside)])),
        ...{ 'base.yaml': compose(), 'large/model.bin': 'version https://git-lfs.github.com/spec/v1\n' },
        ...{ 'inside/compose.yaml': compose('env_file: linked.env'), 'common.env': 'A=1' },
        ...{ 'shop/compose.yaml': compose('environment: [A, B, C]'), 'shop/.env': 'A=git\n' },
      },
      { link: outside, 'file-link': join(outside, '.env'), 'inside/linked.env': '../common.env' },
    );
    pushEntries(repository.server, [`160000,${'1'.repeat(40)},vendor/module`]);
    checkout = await repository.checkout();
  });

  test.each(REFUSED.map(([what, , message], i) => [what, message, `s${i}`] as const))(
    'is refused for %s',
    async (_, message, path) => {
      const error = await load(checkout, path).catch((cause: unknown) => cause);
      expect(error).toMatchObject({ code: 'invalid_input' });
      expect([describeError(error), mayPass(error)]).toEqual([expect.stringMatching(message), false]);
      expect(describeError(error)).not.toContain(SECRET);
    },
  );

  test('is refused for a file in LFS inside a bind', async () => {
    expect(await failureOf(checkout.prepareBind(join(checkout.root, 'large')))).toContain(
      'large/model.bin is stored with',
    );
  });

  test('may have a link that stays in the repository', async () => {
    expect(await variablesOf(checkout, 'inside')).toEqual({ A: '1' });
  });

  test("keeps the cluster's variables and its override, unless that came from git", async () => {
    const files = [
      { path: 'compose.yaml', role: 'compose', text: compose() },
      { path: 'compose.override.yaml', role: 'compose', text: compose('environment: [D=override]') },
      { path: '.env', role: 'env', text: 'A=cluster\nB=cluster\n' },
    ];
    const project = {
      ...{ directory: '/srv/shop', files, variables: { A: 'shell', C: 'shell' }, resources: {}, binds: {} },
      ...{ composeFiles: [], envFiles: [], profiles: [], storage: [], hostPaths: {} },
    };
    const view = { revision: 1, project, seeds: {} } as ProjectView;
    const expected = { A: 'git', B: 'cluster', C: 'shell' };
    expect(await variablesOf(checkout, 'shop', view)).toEqual({ ...expected, D: 'override' });
    expect(await variablesOf(checkout, 'shop', view, ['compose.override.yaml'])).toEqual(expected);
  });
});

describe.skipIf(lacks('program:git', 'program:sops', 'program:age-keygen'))('a file that SOPS has encrypted', () => {
  const BINARY = Buffer.from([0, 255, 128, 10, 200]);
  const newKey = () => execFileSync('age-keygen', { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] });
  let repository: ReturnType<typeof repositoryWith>;
  let key: string;
  beforeAll(() => {
    key = newKey();
    const encrypt = (format: string, content: string | Buffer) => {
      const file = join(base, 'plain');
      fs.writeFileSync(file, content);
      const flags = ['--age', /age1\w+/.exec(key)?.[0] ?? '', '--input-type', format, '--output-type', format];
      return execFileSync('sops', ['--config', '/dev/null', '--encrypt', ...flags, file], { encoding: 'utf8' });
    };
    const variables = encrypt('dotenv', `KEY=${SECRET}\nHOST_unencrypted=ours\n`);
    repository = repositoryWith({
      ...{ 'shop/compose.yaml': compose('environment: [KEY]'), 'shop/.env.enc': variables },
      ...{ 'plain/compose.yaml': compose('env_file: app.env'), 'plain/app.env': variables },
      'edited/compose.yaml': compose('environment: [KEY]'),
      'edited/.env.enc': variables.replace('=ours', '=theirs'),
      ...{ 'conf/app.yaml': encrypt('yaml', 'name: café\n'), 'conf/key.bin': encrypt('binary', BINARY) },
    });
  });

  test('is decrypted under its own name, in place of a missing file, and in a bind', async () => {
    const checkout = await repository.checkout(key);
    expect(await variablesOf(checkout, 'shop')).toEqual({ KEY: SECRET });
    expect(await variablesOf(checkout, 'plain')).toEqual({ KEY: SECRET, HOST_unencrypted: 'ours' });
    await checkout.prepareBind(join(checkout.root, 'conf'));
    const read = (name: string) => fs.readFileSync(join(checkout.root, 'conf', name));
    expect([read('app.yaml').toString(), read('key.bin')]).toEqual(['name: café\n', BINARY]);
  });

  test.each([
    ['edited', () => key, 'sops cannot decrypt edited/.env.enc: it is damaged, or was edited without sops'],
    ['shop', newKey, "sops cannot decrypt shop/.env.enc: it is not encrypted for the cluster's age key"],
    ['shop', () => undefined, 'shop/.env.enc is encrypted with SOPS, and the cluster has no key for it'],
  ])('is refused in case %$, with its name', async (path, keyOf, message) => {
    await expect(load(await repository.checkout(keyOf()), path)).rejects.toMatchObject({
      // Another key ends a refusal, so the stack waits for that.
      code: path === 'edited' ? 'invalid_input' : 'refused',
      message,
    });
  });
});

describe("the cluster's variables", () => {
  const merged = (...args: Parameters<typeof withClusterVariables>) =>
    Object.fromEntries(variablesIn(withClusterVariables(...args)) ?? []);

  test('stay beside those from git, through later commits', () => {
    const first = withClusterVariables('A=git\nB=git\n', 'A=cluster\nC=cluster\n', false);
    expect([partFromGit(first), merged('', first, true)]).toEqual(['A=git\nB=git\n', { C: 'cluster' }]);
    expect(merged('A=git\nB=git\n', first, true)).toEqual({ A: 'git', B: 'git', C: 'cluster' });
    expect(withClusterVariables('A=git\nB=git\n', first, true)).toBe(first);
    expect(withClusterVariables('C=git\n', first, true)).toBe('C=git\n');
  });

  test('do not include one that git has deleted', () => {
    expect(withClusterVariables('A=1\n', 'A=1\nB=2\n', true)).toBe('A=1\n');
  });

  test('can be used by those from git', () => {
    expect(merged('URL=db://$KEY@db\n', 'KEY=secret\n', false)).toEqual({ KEY: 'secret', URL: 'db://secret@db' });
  });

  test('stay if a line from git requires a variable', () => {
    // biome-ignore lint/suspicious/noTemplateCurlyInString: this is Compose's syntax
    expect(merged('URL=db://${KEY:?}@db\n', 'KEY=secret\n', false)).toEqual({ KEY: 'secret', URL: 'db://secret@db' });
  });

  test("keep their references to the project's variables", () => {
    expect(withClusterVariables('A=1\n', 'URL=db://$KEY@db\n', false)).toContain('db://$KEY@db');
  });

  test('keep any value', async () => {
    const unit = fc.constantFrom(...'"\'\\$\n\r\t #{}=`an0é', '\u{1f600}');
    const escaped: Record<string, string> = { '\n': '\\n', '\r': '\\r', '"': '\\"', '\\': '\\\\', $: '$$' };
    await fc.assert(
      fc.property(fc.string({ unit, maxLength: 12 }), (value) => {
        const stored = `KEY="${[...value].map((one) => escaped[one] ?? one).join('')}"\n`;
        expect(variablesIn(stored)?.get('KEY')).toBe(value);
        const first = withClusterVariables('A=1\n', stored, false);
        expect(merged('A=2\n', first, true)).toEqual({ KEY: value, A: '2' });
      }),
      { numRuns: 500 },
    );
  });
});

describe.skipIf(lacks('program:git'))('a bind from git', () => {
  let [real, deployed, outside] = ['', '', ''];
  const stat = (path: string) => fs.lstatSync(join(real, path));
  beforeAll(async () => {
    [deployed, outside] = [newDirectory(), newDirectory()];
    const inGit = ['private/key', 'private/new', 'script', 'was-link/file'].map((name) => [`conf/${name}`, 'git']);
    const repository = repositoryWith(
      { ...Object.fromEntries(inGit), '.gitignore': '*.local\ncache/\n' },
      { 'conf/now-link': outside },
    );
    const checkout = await repository.checkout();
    real = join(checkout.root, 'conf');
    const names = ['private/key', 'script', 'deleted', 'gone/file', 'a b.local', 'cache/deep/file', 'now-link/b.local'];
    writeFiles(deployed, Object.fromEntries(names.map((name) => [name, 'cluster'])));
    fs.mkdirSync(join(deployed, 'empty/below'), { recursive: true });
    fs.symlinkSync('nowhere', join(deployed, 'link.local'));
    fs.symlinkSync(outside, join(deployed, 'was-link'));
    for (const [name, mode] of Object.entries({
      private: 0o750,
      'private/key': 0o600,
      script: 0o755,
      'now-link': 0o777,
    }))
      fs.chmodSync(join(deployed, name), mode);
    if (isRoot) for (const name of ['', 'private', 'private/key']) fs.chownSync(join(deployed, name), 1234, 567);
    await alignBind(checkout, deployed, real);
  });

  test('gets the ignored files and the empty directories of the deployed one, and no deleted file', () => {
    expect(fs.readdirSync(real, { recursive: true }).sort()).toEqual([
      ...['a b.local', 'cache', 'cache/deep', 'cache/deep/file', 'empty', 'empty/below', 'link.local', 'now-link'],
      ...['private', 'private/key', 'private/new', 'script', 'was-link', 'was-link/file'],
    ]);
    expect(['private/key', 'a b.local'].map((name) => fs.readFileSync(join(real, name), 'utf8'))).toEqual([
      'git',
      'cluster',
    ]);
  });

  test("gets its modes, except that the executable bit is git's", () => {
    expect([stat('private').mode & 0o777, stat('private/key').mode & 0o777, stat('script').mode & 0o111]).toEqual([
      0o750, 0o600, 0,
    ]);
  });

  test.skipIf(lacks('root'))('gets its owners, and a new file gets the owner of its directory', () => {
    for (const name of ['private/key', 'private/new']) expect(stat(name)).toMatchObject({ uid: 1234, gid: 567 });
  });

  test('follows no link on either side', () => {
    expect([fs.readlinkSync(join(real, 'link.local')), stat('was-link').isDirectory()]).toEqual(['nowhere', true]);
    const { mode, uid } = fs.statSync(outside);
    expect([fs.readdirSync(outside), mode & 0o777, uid]).toEqual([[], 0o700, fs.statSync(newDirectory()).uid]);
  });
});
