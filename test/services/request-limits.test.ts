import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { PassThrough, type Readable } from 'node:stream';
import { afterAll, describe, expect, it, onTestFinished } from 'vitest';
import { chainRoutes } from '#features/compute/chains/service/routes-chains.ts';
import { traceRoutes } from '#features/compute/chains/service/routes-traces.ts';
import { codeRoutes } from '#features/compute/code-runs/routes.ts';
import { stackRoutes } from '#features/applications/compose/service/routes.ts';
import { jobRoutes } from '#features/compute/jobs/service/routes-jobs.ts';
import { bindRoutes } from '#features/data/project-volumes/bind-routes.ts';
import { SHIPPED_LIMITS, SHIPPED_PREFIX } from '#features/data/project-volumes/model.ts';
import { uploadRoutes } from '#features/data/project-volumes/routes.ts';
import { secretRoutes } from '#features/applications/secrets/routes.ts';
import { checkJsonShape } from '#model/json-shape.ts';
import type { Routes } from '#services/api/openapi.ts';
import { createApi } from '#services/api/server.ts';
import { packFiles, type Packable } from '#services/archive/pack.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const MIB = 1024 ** 2;
const SEED = `${SHIPPED_PREFIX}00000000-${'0'.repeat(32)}`;
const PREVIEW = 'POST /mounts/projects/p/binds/p-x-01234567/preview';
const TASK = { name: 'a', command: 'true' };
const scratch = mkdtempSync(join(tmpdir(), 'request-limits-'));
afterAll(() => rmSync(scratch, { recursive: true }));

const times = <T>(length: number, make: (i: number) => T): T[] => Array.from({ length }, (_, i) => make(i));
const mapOf = (size: number, value: unknown = 1) => Object.fromEntries(times(size, (i) => [`k${i}`, value]));

async function start() {
  const { ctx } = await recordsApi(11);
  const blobs = { inScratch: (_: unknown, work: (parts: [], dir: string) => unknown) => work([], scratch) };
  const [mounts, unused] = [{ peer: ctx.driver.peer, blobs } as never, {} as never];
  const routes = (app: Routes): void => {
    app.addContentTypeParser('application/x-tar', (_request, payload, done) => done(null, payload));
    chainRoutes(app, ctx, unused);
    traceRoutes(app, ctx, unused, unused);
    codeRoutes(app, ctx, unused);
    stackRoutes(app, ctx, unused);
    jobRoutes(app, ctx);
    secretRoutes(app, ctx);
    bindRoutes(app, mounts, ctx, async () => {});
    uploadRoutes(app, mounts);
  };
  const app = await createApi(ctx, [{ routes }]);
  onTestFinished(() => app.close());
  return async (route: string, payload?: object, headers = {}): Promise<string> => {
    const [method, path] = route.split(' ') as ['POST', string];
    const answer = await app.inject({ method, url: `/v1${path}`, headers, ...(payload && { payload }) });
    return `${answer.statusCode} ${answer.body}`;
  };
}

const entry = (fields: Partial<Packable>): Packable => ({
  ...{ kind: 'directory', path: '.', sizeBytes: 0, mode: 0o755, modifiedAt: 0, target: '', uid: 0, gid: 0 },
  ...fields,
});
const tarOf = (items: (Packable | Uint8Array)[]): Readable => packFiles(ReadableStream.from(items), (path) => path);
const preview = (files: unknown[]) => ({ seed: SEED, writable: true, choice: 'merge', files });
const FILE = { content: 'directory', mode: 0 };

const LIMITS: [limit: string, route: string, body: object | undefined, answer: RegExp][] = [
  ['entries of a map', 'POST /tasks', { ...TASK, env: mapOf(10_001) }, /^400.*more than 10000 entries/],
  ['entries of a map in a stack', 'PUT /stacks/s', { tasks: [{ env: mapOf(10_001) }] }, /^400.*10000 entries/],
  ['values of a document', 'POST /tasks', { args: times(40_000, Number) }, /^400.*32768 values/],
  ['values of a large body', 'POST /code', { cases: times(400_000, () => ({})) }, /^400.*32768 values/],
  ['nesting', 'POST /tasks', JSON.parse(`${'['.repeat(65)}${']'.repeat(65)}`), /^400.*64 levels/],
  ['size of a task', 'POST /tasks', { ...TASK, env: mapOf(7000) }, /^400.*48 KiB/],
  ['replicas', 'POST /tasks', { ...TASK, replicas: 501 }, /^400.*replicas.*500/],
  ['lines of a log', 'GET /tasks/a/logs?tail=100001', undefined, /^400.*tail.*100000/],
  ["lines of a job's log", 'GET /jobs/a/logs?tail=100001', undefined, /^400.*tail.*100000/],
  ['uses of a token', 'POST /tokens', { uses: 10_001 }, /^400.*uses.*10000/],
  ['copies of a backup', 'POST /tasks', { ...TASK, backup: { copies: 8 } }, /^400.*copies.*7/],
  ['backups kept', 'POST /tasks', { ...TASK, backup: { keep: 101 } }, /^400.*keep/],
  ['services', 'PUT /stacks/s', { tasks: times(201, () => TASK) }, /^400.*tasks.*200/],
  ['time to stop', 'PUT /stacks/s', { tasks: [TASK], timeout: 601 }, /^400.*timeout.*600/],
  ['size of a secret', 'POST /secrets', { name: 'a', data: 'A'.repeat(84_000) }, /^400.*60 KiB/],
  ['cases of a program', 'POST /code', { source: { text: '' }, cases: times(101, () => ({})) }, /^400.*cases.*100/],
  ['runs in a page', 'GET /code?limit=501', undefined, /^400.*limit.*500/],
  ['packets in a trace', 'GET /chains/a/trace?limit=1001', undefined, /^400.*limit.*1000/],
  ["length of a bind's path", PREVIEW, preview([['a/'.repeat(9000), FILE]]), /^400.*16384/],
  ['paths of a large bind', PREVIEW, preview(times(30_000, (i) => [`${i}/../a`, FILE])), /^400.*not as expected/],
  // The last task or variant would be refused by name, if it were read.
  [
    'size of a job with inherited fields',
    'POST /jobs',
    { ...TASK, env: mapOf(5000), tasks: times(8, (i) => ({ name: `t${i}`, ...(i === 7 && { stopSignal: 'x' }) })) },
    /^400(?!.*stopSignal).*is larger than/,
  ],
  [
    'size of a chain with inherited fields',
    'POST /chains',
    { name: 'a', handlers: { h: { command: 'true', env: mapOf(5000), variants: mapOf(8, {}) }, z: {} } },
    /^400(?!.*handlers\.z).*exceed 40 KiB/,
  ],
];

describe('the API', () => {
  it.each(LIMITS)('limits the %s', async (_, route, body, answer) => {
    expect(await (await start())(route, body)).toMatch(answer);
  });

  it('limits shipped files by the headers of their archive', async () => {
    const send = await start();
    const upload = (tar: Readable) => send(`PUT /mounts/seeds/${SEED}`, tar, { 'content-type': 'application/x-tar' });
    const header = await new Promise<Buffer>((resolve) =>
      tarOf([entry({ kind: 'file', path: 'content', sizeBytes: SHIPPED_LIMITS.bytes + 1 })])
        .once('data', resolve)
        .on('error', () => {}),
    );
    expect(await upload(new PassThrough().end(header))).toMatch(/^413.*content takes the files over the limit/);
    expect(await upload(tarOf(times(SHIPPED_LIMITS.entries + 2, () => entry({}))))).toMatch(/^413.*20000 files/);
  });

  it.each([
    ['POST /tasks', MIB],
    ['POST /code', 33 * MIB],
    [PREVIEW, 64 * MIB],
  ])('refuses too large a body of %s before it arrives', async (route, limit) => {
    const headers = { 'content-type': 'application/json', 'content-length': limit + 1 };
    expect(await (await start())(route, new PassThrough(), headers)).toMatch(/^413/);
  });

  it("reads a large bind's files", async () => {
    const body = preview(times(30_000, (i) => [`directory/${i}`, FILE]));
    expect(JSON.stringify(body).length).toBeGreaterThan(MIB);
    expect(await (await start())(PREVIEW, body)).toMatch(/^400.*is not the volume of a relative bind/);
  });
});

it('reads a JSON body with a byte order mark, and refuses one that is not UTF-8', async () => {
  const call = await start();
  const send = (bytes: Buffer) => call(PREVIEW, bytes, { 'content-type': 'application/json' });
  const text = JSON.stringify(preview([['café', FILE]]));
  expect(await send(Buffer.from(`\ufeff${text}\r\n`))).toMatch(/^400.*is not the volume of a relative bind/);
  expect(await send(Buffer.from(text, 'latin1'))).toMatch(/^400.*body:1 is not valid UTF-8/);
});

it('counts nothing inside the strings of JSON', () => {
  const text = JSON.stringify(['\\', '"[,{:'.repeat(100), '\\"']);
  expect(() => checkJsonShape(text, 4)).not.toThrow();
  expect(() => checkJsonShape(text, 3)).toThrow('more than 3 values');
});
