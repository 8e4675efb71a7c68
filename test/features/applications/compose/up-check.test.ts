import { afterEach, expect, it, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { confirmUp } from '#features/applications/compose/cli/up-flags.ts';
import { up } from '#features/applications/compose/cli/up.ts';
import { TaskOrgError } from '#model/errors.ts';
import { web } from './project.ts';

const PLAN = { name: 'shop', changed: false, steps: [], warnings: [] };
const NO_IMAGE = { service: 'web', task: 'shop-web', action: 'create', fields: [], hasImage: false };
const WITH_SECRET = `${web('secrets: [a]')}\nsecrets: {a: {file: ./missing}}`;

afterEach(() => {
  vi.restoreAllMocks();
  vi.unstubAllEnvs();
  process.exitCode = undefined;
});

async function dryRun(text: string, answer: object, check: boolean): Promise<void> {
  vi.stubEnv('DOCKER_HOST', 'unix:///nonexistent/docker.sock');
  for (const stream of [process.stdout, process.stderr]) vi.spyOn(stream, 'write').mockReturnValue(true);
  const json = async (method: string, _route: string, body: unknown): Promise<object> => {
    if (method !== 'PUT') throw new TaskOrgError('unreachable', 'no peer');
    expect(body).toMatchObject({ dryRun: true });
    return answer instanceof Error ? Promise.reject(answer) : answer;
  };
  const readFile = (path: string) => (path === '/shop/compose.yaml' ? text : undefined);
  await up({ json, get: json } as unknown as ApiClient, { cwd: '/shop', environment: {}, readFile }, [], {
    dryRun: true,
    check,
  });
}

it('passes a sound plan', () => expect(dryRun(web(), PLAN, true)).resolves.toBeUndefined());

it.each([
  ['refused', web(), { ...PLAN, blocked: 'no machine allows it' }],
  ['invalid_input', WITH_SECRET, PLAN],
])('fails with %s, with or without --check', async (code, text, answer) => {
  for (const check of [false, true]) await expect(dryRun(text, answer, check)).rejects.toMatchObject({ code });
});

it('prints its plan and exits with 1 if an image is missing', async () => {
  const answer = { ...PLAN, steps: [NO_IMAGE] };
  await dryRun(web('pull_policy: never'), answer, false);
  expect(process.exitCode).toBe(1);
  await expect(dryRun(web('pull_policy: never'), answer, true)).rejects.toMatchObject({ code: 'image_missing' });
});

it('needs a peer only with --check', async () => {
  const answer = new TaskOrgError('unreachable', 'no peer');
  await dryRun(web(), answer, false);
  expect(process.exitCode).toBeUndefined();
  await expect(dryRun(web(), answer, true)).rejects.toMatchObject({ code: 'unreachable' });
});

it('fails on a question, unless --yes answers it', async () => {
  await confirmUp('Deploy?', { dryRun: true, check: true, yes: true });
  await expect(confirmUp('Deploy?', { dryRun: true, check: true })).rejects.toThrow('up would ask: Deploy?');
});
