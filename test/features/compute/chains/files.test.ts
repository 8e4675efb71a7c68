import { chmodSync, mkdirSync, mkdtempSync, rmSync, truncateSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { Readable } from 'node:stream';
import { expect, onTestFinished, test } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { chainClient } from '#features/compute/chains/client.ts';
import { parseChainDocument } from '#features/compute/chains/document.ts';
import type { ChainDocument } from '#features/compute/chains/schemas.ts';
import { readArchitecture } from '#features/compute/strategies/configure/architecture.ts';
import { TaskOrgError } from '#model/errors.ts';

function project() {
  const directory = mkdtempSync(join(tmpdir(), 'task-org-files-'));
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }));
  const write = (path: string, content = path): string => {
    mkdirSync(dirname(join(directory, path)), { recursive: true });
    writeFileSync(join(directory, path), content);
    return join(directory, path);
  };
  const peer = { stored: new Set<string>(), uploads: 0, afterCheck: () => {} };
  const client = {
    stream: async (_method: string, path: string, _headers: object, body: Readable) => {
      await buffer(body);
      peer.stored.add(path.split('/').at(-1) as string);
      peer.uploads++;
      return Readable.from([]);
    },
    json: async (_method: string, path: string, body: { seeds: string[] }) => {
      if (path === '/v1/chains') {
        if (peer.stored.size === 0) throw new TaskOrgError('not_found', 'the files are not in the cluster');
        return body;
      }
      const seeds = body.seeds.filter((seed) => !peer.stored.has(seed));
      peer.afterCheck();
      return { seeds };
    },
  } as unknown as ApiClient;
  /** The volumes of each variant, as the peer would store them. */
  async function apply(fields: object) {
    const document = { name: 'c', handlers: { h: { command: 'x', ...fields } } } as ChainDocument;
    const parsed = parseChainDocument(await chainClient(client).apply(document, { directory }));
    if (!parsed.ok) throw new TaskOrgError('invalid_input', 'refused', { details: parsed.issues });
    return parsed.spec.handlers[0]?.variants.map(({ task }) => task.volumes) ?? [];
  }
  return { write, apply, peer };
}

test('only a change of content or of the executable bit gives another definition', async () => {
  const { write, apply, peer } = project();
  const [main] = [write('main.py'), write('lib/a.py')];
  const first = await apply({ files: ['main.py', 'lib'] });
  utimesSync(main, 1, 1);
  chmodSync(main, 0o600);
  write('.env');
  expect([await apply({ files: ['lib', './main.py'] }), await apply({ files: '.' })]).toEqual([first, first]);
  expect(peer.uploads).toBe(1);
  chmodSync(main, 0o700);
  expect(await apply({ files: '.' })).not.toEqual(first);
  write('lib/a.py', 'other');
  await apply({ files: '.' });
  expect(peer.uploads).toBe(3);
});

test("a variant adds to its handler's files", async () => {
  const { write, apply } = project();
  for (const path of ['main.py', 'models/large']) write(path);
  const variants = await apply({ files: 'main.py', variants: { a: { files: 'models/large' }, b: {} } });
  expect(variants.map((volumes) => volumes.map(({ path }) => path))).toEqual([['/large', '/main.py'], ['/main.py']]);
});

test.each([
  [['main.py', 'mian.py'], /there is no file or directory .*mian.py/],
  [['main.py', 'models'], /models\/huge \(2.*over the limit of 1/],
  [['main.py', 'lib/main.py'], /would both be main.py/],
  [['a$b'], /a\$b: expected a name/],
])('refuses %j by name, before any upload', async (files, message) => {
  const { write, apply, peer } = project();
  for (const path of ['main.py', 'lib/main.py', 'a$b']) write(path);
  truncateSync(write('models/huge'), 2 ** 31);
  const details = [{ path: 'handlers.h.files', message: expect.stringMatching(message) }];
  await expect(apply({ files })).rejects.toMatchObject({ code: 'invalid_input', details });
  expect(peer.uploads).toBe(0);
});

test('a file that changes after it was read is not stored under the old name', async () => {
  const { write, apply, peer } = project();
  write('main.py', 'old');
  peer.afterCheck = () => write('main.py', 'new');
  await expect(apply({ files: 'main.py' })).rejects.toThrow(/main.py changed during the upload/);
  expect(peer.stored.size).toBe(0);
});

test('files that are released just before the document arrives are uploaded again', async () => {
  const { write, apply, peer } = project();
  write('main.py');
  await apply({ files: 'main.py' });
  peer.afterCheck = () => peer.stored.clear();
  await apply({ files: 'main.py' });
  expect(peer.uploads).toBe(2);
});

const files = { seed: `files-000000000000-${'a'.repeat(8)}-${'b'.repeat(32)}`, names: ['app'] };
test.each([
  [{ tasks: [{ name: 't', image: 'x', files }] }, /only a process takes files/],
  [{ tasks: [{ name: 't', command: 'x', files, volumes: ['v:/app/db'] }] }, /app is also the path of a volume/],
  [{ tasks: [{ name: 't', command: 'x', files, data: '/app/models' }] }, /path of a volume or of files/],
  [{ chain: { handlers: { h: { command: 'x', files } } }, data: '/app' }, /path of a handler's files/],
  [{ chain: { handlers: { h: { command: 'x', files: { ...files, names: ['..'] } } } } }, /./],
])('refuses the architecture %j', (fields, message) => {
  const details = [expect.objectContaining({ message: expect.stringMatching(message) })];
  expect(() => readArchitecture({ name: 'a', ...fields })).toThrow(expect.objectContaining({ details }));
});
