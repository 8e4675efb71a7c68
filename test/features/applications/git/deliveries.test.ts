import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join, relative } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import type { AdoptionChoices } from '#core/state/adoptions.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { describeError } from '#features/applications/git/errors.ts';
import { CLONES_DIRECTORY, type Choices, type Deployed } from '#features/applications/git/model.ts';
import { compare } from '#features/applications/git/runner/compare.ts';
import { isRoot } from '#test/fixtures/edited-trees.ts';
import { type Files, GitServer, writeFiles } from '#test/fixtures/git-server.ts';
import { ModelledStack } from '#test/fixtures/modelled-stack.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { treesForTest } from '#test/fixtures/trees.ts';

// What the containers read after a commit. The runner's comparison and the machine's delivery are real.

const current = vi.hoisted(() => ({ stack: {} }));
vi.mock('#client/api-client.ts', () => ({ ApiClient: new Proxy(class {}, { construct: () => current.stack }) }));

const tools = await loadProjectTools();
const { trees, dir, end } = treesForTest();
const start = process.cwd();
beforeAll(() => void vi.spyOn(process.stderr, 'write').mockReturnValue(true));
afterAll(async () => {
  vi.restoreAllMocks();
  process.chdir(start);
  await end();
});

const ADOPTED: AdoptionChoices['binds'] = [{ path: 'adopted', as: 'replicated' }];
const GIT_CRYPT = Buffer.from('\0GITCRYPT\0ciphertext');
const LFS = 'version https://git-lfs.github.com/spec/v1\noid sha256:0\n';

/** The content of each file at and below a path, with a `*` if it is executable. */
function filesAt(root: string): Record<string, string> {
  if (!fs.existsSync(root)) return {};
  const below = fs.statSync(root).isFile() ? [''] : fs.readdirSync(root, { recursive: true, encoding: 'utf8' });
  return Object.fromEntries(
    below.flatMap((name) => {
      const [path, stat] = [join(root, name), fs.statSync(join(root, name))];
      const isShown = stat.isFile() && name !== '.gitkeep';
      return isShown ? [[name, fs.readFileSync(path, 'utf8') + (stat.mode & 0o100 ? '*' : '')]] : [];
    }),
  );
}

interface Setting {
  /** OLD stands for the stack's folder in the owner's clone. */
  volumes: string[];
  files: Files;
  binds?: AdoptionChoices['binds'];
  service?: object;
  top?: object;
  sopsKey?: string;
}

/** A stack that was deployed from the owner's clone, and whose files are then pushed. */
async function deployedStack({ volumes, files, binds = [], service, top, sopsKey }: Setting) {
  const home = fs.realpathSync(fs.mkdtempSync(join(dir, 'home')));
  const server = new GitServer(join(home, 'server'));
  const old = join(server.work, 'shop');
  const inOld = <T>(value: T): T => JSON.parse(JSON.stringify(value).replaceAll('OLD', old));
  const stack = new ModelledStack('shop', home, trees, inOld(binds));
  current.stack = stack;
  const compose = inOld({ services: { app: { image: 'app:1', volumes, ...service } }, ...top });
  writeFiles(old, { 'compose.yaml': compose, ...files });
  const readFile = (path: string) => (fs.existsSync(path) ? fs.readFileSync(path, 'utf8') : undefined);
  const first = await tools.prepareEdit(stack as never, { cwd: old, environment: {}, readFile }, {});
  await first.upload(() => {});
  await stack.deploy(first.request);
  for (const { path, as } of binds)
    if (as === 'replicated') fs.cpSync(join(old, path), stack.pathOf(`/${path}`), { recursive: true });
  let deployed: Deployed | undefined;
  /** Compares the stack with the last commit, and deploys it unless something holds it. */
  async function sync(choices: Choices = {}) {
    process.chdir('/');
    const root = join(home, CLONES_DIRECTORY, 'files/home');
    const source = { socket: '', gitDir: server.bare, commit: 'main', root, sopsKey };
    const known = {
      stack: 'shop',
      path: 'shop',
      fromGit: deployed?.paths ?? [],
      formerDirectory: deployed?.formerDirectory,
    };
    const found = await compare({ source, known, deployed, choices });
    const holds = [...found.withheld, ...(found.fileQuestions ?? []), ...found.questions];
    // The master deploys only a new digest.
    if (holds.length === 0 && found.after.digest !== deployed?.digest) {
      await found.upload();
      await stack.deploy(found.request);
      deployed = { ...found.after, commit: { id: '', subject: '' } };
    }
    return { ...found, holds };
  }
  const push = (changes: Files = {}, choices?: Choices) => {
    writeFiles(old, changes);
    server.push('A change');
    return sync(choices);
  };
  return { server, old, stack, sync, push, read: (target: string) => filesAt(stack.pathOf(target)) };
}

describe.skipIf(lacks('program:git'))('a bind', () => {
  test('that git no longer has as a file holds the stack, unless it is ignored now', async () => {
    const { push, read } = await deployedStack({ volumes: ['./app.yml:/app:ro'], files: { 'app.yml': '1' } });
    await push();
    expect((await push({ 'app.yml': null })).holds).toEqual([expect.stringContaining('git no longer has app.yml')]);
    expect([(await push({ '.gitignore': 'app.yml' })).holds, read('/app')]).toEqual([[], { '': '1' }]);
  });

  test('is refused by name if its stand-in has another encryption than that of SOPS', async () => {
    const { push } = await deployedStack({ volumes: ['./app.yml:/app:ro'], files: { 'app.yml': '1' } });
    await expect(push({ 'app.yml': null, 'app.yml.enc': 'Salted__' })).rejects.toThrow(
      'shop/app.yml.enc is not encrypted with SOPS',
    );
  });

  test('with a difference of more than git may print is deployed', async () => {
    const text = (letter: string) => `${letter.repeat(99_999)}\n`.repeat(10);
    const files = (letter: string) =>
      Object.fromEntries(Array.from({ length: 17 }, (_, i) => [`lists/${i}`, text(letter)]));
    const { push, stack } = await deployedStack({ volumes: ['./lists:/lists:ro'], files: files('a') });
    expect(await push(files('b'))).toMatchObject({
      holds: [],
      difference: expect.stringContaining('too long to be shown'),
    });
    expect(fs.readFileSync(join(stack.pathOf('/lists'), '16'), 'utf8') === text('b')).toBe(true);
    expect((await push({ 'lists/0': text('c').repeat(2) })).difference).toContain('lists/0 differ');
  });

  test('that stays on the machine is named if git has files there, unless it holds whole projects', async () => {
    const { push, old } = await deployedStack({
      volumes: ['OLD/conf:/conf:ro', './pinned:/pinned', 'OLD/..:/projects', 'OLD/media:/media'],
      files: { 'conf/a': '1', 'pinned/a': '1' },
      binds: [{ path: 'pinned', as: 'host' }],
    });
    const [first, second] = [await push(), await push({ 'conf/a': '2' })];
    expect(second.after.undelivered?.map(({ name }) => name)).toEqual([`${old}/conf`, `${old}/pinned`]);
    const isSame = second.after.undelivered?.map((one, i) => one.digest === first.after.undelivered?.[i]?.digest);
    expect([isSame, second.after.digest === first.after.digest]).toEqual([[false, true], false]);
  });
});

describe.skipIf(lacks('program:git'))('a commit that ends history', () => {
  test('is held by a question that stays the same while backups are added', async () => {
    const { push, sync, stack } = await deployedStack({ volumes: ['./conf:/conf:ro'], files: { 'conf/a': '1' } });
    const answer = stack.json.bind(stack);
    let loss = 'the next backup deletes 3 backups';
    vi.spyOn(stack, 'json').mockImplementation(async (...request) => {
      const view: unknown = await answer(...request);
      return view instanceof Object && 'steps' in view ? { ...view, endsHistory: [loss] } : view;
    });
    const first = await push({ 'conf/a': '2' });
    expect(first).toMatchObject({ holds: [expect.stringContaining('delete backups')], notes: [loss] });
    loss = 'the next backup deletes 4 backups';
    expect(await sync()).toMatchObject({ holds: first.holds, notes: [loss] });
  });
});

describe.skipIf(lacks('program:git'))('an adopted folder', () => {
  const adopted = () =>
    deployedStack({
      volumes: ['./adopted:/adopted'],
      files: { '.gitignore': 'db', 'adopted/conf': '1', 'adopted/other': '1', 'adopted/db': 'data' },
      binds: ADOPTED,
    });

  test("is linked without a restart, and then gets git's changes with the owners and modes that it has", async () => {
    const { push, read, stack } = await adopted();
    const at = (name: string) => join(stack.pathOf('/adopted'), name);
    fs.chmodSync(at('conf'), 0o600);
    if (isRoot) fs.chownSync(at(''), 1234, 567);
    expect(await push()).toMatchObject({ holds: [], changesTasks: false });
    fs.writeFileSync(at('other'), 'application');
    expect(await push({ 'adopted/conf': '2', 'adopted/new/file': '3' })).toMatchObject({
      holds: [],
      changesTasks: true,
    });
    expect(read('/adopted')).toEqual({ conf: '2', 'new/file': '3', other: 'application', db: 'data' });
    expect([fs.statSync(at('conf')).mode & 0o777, fs.statSync(at('new/file')).uid]).toEqual([
      0o600,
      fs.statSync(at('')).uid,
    ]);
  });

  test.each([
    [{ useProject: ['adopted'] }, '2'],
    [{ useCluster: ['adopted'] }, 'application'],
  ])('holds a change of a file that the application has changed too, and %j keeps its data', async (choices, conf) => {
    const { push, sync, read, stack } = await adopted();
    await push();
    fs.writeFileSync(join(stack.pathOf('/adopted'), 'conf'), 'application');
    expect((await push({ 'adopted/conf': '2' })).holds).toEqual([
      expect.stringMatching(/conflicts in 1 file.*: conf;.*only git's files/),
    ]);
    expect([(await sync(choices)).holds, read('/adopted')]).toEqual([[], { conf, other: '1', db: 'data' }]);
    await push({ 'adopted/other': '2' });
    expect(read('/adopted')).toEqual({ conf, other: '2', db: 'data' });
  });

  test("is not linked if it differs from git's files", async () => {
    const { push } = await adopted();
    expect((await push({ 'adopted/conf': '2' })).holds).toEqual([expect.stringContaining('conflicts in 1 file')]);
  });

  test('keeps its seed in a deployment from a folder, which therefore restarts nothing', async () => {
    const { push, stack, old } = await adopted();
    await push();
    await push({ 'adopted/conf': '2' });
    const readFile = (path: string) => (fs.existsSync(path) ? fs.readFileSync(path, 'utf8') : undefined);
    const { plan } = await tools.prepareEdit(stack as never, { cwd: old, environment: {}, readFile }, {});
    expect(plan.steps).toMatchObject([{ action: 'unchanged' }]);
  });

  test('is named as undelivered without a backup', async () => {
    const { push, stack } = await adopted();
    stack.hasBackups = false;
    expect((await push({ 'adopted/new': '1' })).obstacles).toEqual({ adopted: expect.stringContaining('no backup') });
  });
});

describe.skipIf(lacks('program:git', 'program:sops', 'program:age-keygen'))('what the containers read', () => {
  let sopsKey = '';
  function encrypt(content: string): string {
    fs.writeFileSync(join(dir, 'plain'), content);
    const flags = ['--age', /age1\w+/.exec(sopsKey)?.[0] ?? '', '--input-type', 'binary', '--output-type', 'binary'];
    const args = ['--config', '/dev/null', '--encrypt', ...flags, join(dir, 'plain')];
    return execFileSync('sops', args, { encoding: 'utf8', maxBuffer: 2 ** 24 });
  }
  beforeAll(() => {
    sopsKey = execFileSync('age-keygen', { encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] });
  });

  test('is decrypted or refused whatever its size', async () => {
    const { push, read } = await deployedStack({ volumes: ['./conf:/conf:ro'], files: { 'conf/a': '1' }, sopsKey });
    const large = 'x'.repeat(1024 ** 2 + 1);
    await push({ 'conf/a': encrypt(large) });
    expect(read('/conf').a === large).toBe(true);
    await expect(push({ 'conf/a': Buffer.concat([GIT_CRYPT, Buffer.from(large)]) })).rejects.toThrow('git-crypt');
  });

  test('is what a plain clone has, after any commits', { timeout: 900_000 }, async () => {
    const FOLDERS = ['ro', 'rw', 'absolute', 'adopted'];
    const SINGLE = ['file.yml', 'absolute.yml', 'key', 'absolute-key'];
    // `.gitignore` excludes b.local, and the commits have it all the same.
    const inFolders = FOLDERS.flatMap((folder) => ['a', 'sub/b.local'].map((name) => `${folder}/${name}`));
    const sealed = new Map(['s1', 's2'].map((content) => [content, encrypt(content)]));
    const anyFile = fc.constantFrom(...inFolders, ...SINGLE);
    const change = fc.oneof(
      fc.record({ kind: fc.constant('write'), path: anyFile, content: fc.constantFrom('1', '2', '') }),
      fc.record({ kind: fc.constant('encrypt'), path: anyFile, content: fc.constantFrom(...sealed.keys()) }),
      fc.record({ kind: fc.constantFrom('delete', 'chmod'), path: fc.constantFrom(...inFolders) }),
      fc.record({ kind: fc.constant('delete'), path: fc.constantFrom(...FOLDERS) }),
    );
    const unreadable = fc.option(fc.tuple(anyFile, fc.constantFrom(GIT_CRYPT, LFS)), { freq: 2 });
    const commit = fc.tuple(fc.array(change, { minLength: 2, maxLength: 6 }), unreadable);
    const property = fc.property(fc.array(commit, { minLength: 4, maxLength: 4 }), async (commits) => {
      const { server, old, stack, sync, push, read } = await deployedStack({
        volumes: [
          ...['./ro:/ro:ro', './rw:/rw', 'OLD/absolute:/absolute:ro', './adopted:/adopted'],
          ...['./file.yml:/file.yml:ro', 'OLD/absolute.yml:/absolute.yml:ro'],
        ],
        binds: [...ADOPTED, { path: 'OLD/absolute', as: 'copied' }, { path: 'OLD/absolute.yml', as: 'copied' }],
        service: { secrets: ['key', 'absolute-key'] },
        top: { secrets: { key: { file: 'key' }, 'absolute-key': { file: 'OLD/absolute-key' } } },
        files: {
          '.gitignore': '*.local',
          ...Object.fromEntries([...FOLDERS.map((one) => `${one}/a`), ...SINGLE].map((one) => [one, '0'])),
        },
        sopsKey,
      });
      const own = { db: 'written by the application' };
      writeFiles(stack.pathOf('/adopted'), own);
      expect(await push()).toMatchObject({ holds: [] });
      for (const [changes, spoiled] of commits) {
        for (const one of changes) {
          const { kind, path } = one;
          // A file that only an encrypted one supplied stays if it is ignored, like any secret that git lacks.
          if (kind === 'encrypt' && path.endsWith('.local')) continue;
          if (kind !== 'chmod') writeFiles(old, { [path]: null, [`${path}.enc`]: null });
          else if (fs.existsSync(join(old, path)))
            fs.chmodSync(join(old, path), fs.statSync(join(old, path)).mode ^ 0o111);
          if ('content' in one)
            writeFiles(old, { [kind === 'write' ? path : `${path}.enc`]: sealed.get(one.content) ?? one.content });
        }
        server.git('add', '--force', '--all');
        server.push('A change');
        if (spoiled !== null) {
          writeFiles(old, { [spoiled[0]]: spoiled[1] });
          server.git('add', '--force', '--all');
          expect(await push().catch(describeError)).toMatch(new RegExp(`^shop/${spoiled[0]} is .*(git-crypt|Git LFS)`));
          server.git('reset', '--quiet', '--hard', 'HEAD~1');
          server.push('Take it back');
        }
        // Only deletions may need a person.
        const { holds } = await sync();
        expect(holds.filter((text) => !text.includes('--delete-files'))).toEqual([]);
        if (holds.length > 0) expect((await sync({ deleteFiles: true })).holds).toEqual([]);
        const clone = fs.mkdtempSync(join(dir, 'clone'));
        server.git('clone', '--quiet', server.bare, clone);
        for (const path of fs.globSync(join(clone, '**/*.enc'))) {
          const [content = ''] = [...sealed].find(([, text]) => text === fs.readFileSync(path, 'utf8')) ?? [];
          for (const name of [path, path.slice(0, -'.enc'.length)]) fs.writeFileSync(name, content);
        }
        const secret = (name: string) => {
          const { directory = '', resources = {} } = stack.project ?? {};
          const data = resources[name === 'key' ? name : relative(directory, join(old, name))] ?? '';
          return { '': Buffer.from(data, 'base64').toString() };
        };
        for (const name of [...FOLDERS, ...SINGLE])
          expect(name.endsWith('key') ? secret(name) : read(`/${name}`), name).toEqual({
            ...filesAt(join(clone, 'shop', name)),
            ...(name === 'adopted' && own),
          });
      }
    });
    await fc.assert(property, { seed: 1, numRuns: lacks('soak') ? 1 : 10, endOnFailure: true });
  });
});
