import { readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { lacks } from '#test/fixtures/prerequisites.ts';
import type { CliCluster, TestCluster } from './cluster.ts';

export function apiTests({ cluster }: TestCluster): void {
  describe('the API', () => {
    it('is for its owner, describes itself, counts', async () => {
      expect(statSync(join(cluster().dir, 'n1', 'api.sock')).mode & 0o777).toBe(0o600);
      const { paths } = JSON.parse((await cluster().http(1, 'GET', '/v1/openapi.json')).body) as {
        paths: Record<string, Record<string, { summary?: string; responses: object }>>;
      };
      for (const path of [
        '/v1/tasks',
        '/v1/publish',
        '/v1/tasks/{task}',
        '/v1/tasks/{task}/logs',
        '/v1/tasks/{task}/exec',
        '/v1/tasks/{task}/why',
        '/v1/nodes',
        '/v1/nodes/{node}/drain',
        '/v1/tokens',
        '/v1/events',
        '/v1/cluster',
        '/v1/stats',
        '/v1/config',
        '/v1/submissions/{id}',
      ])
        expect(paths).toHaveProperty([path]);
      for (const [path, methods] of Object.entries(paths))
        for (const [method, route] of Object.entries(methods)) {
          expect(route.summary, `${method} ${path}`).toBeTruthy();
          expect(route.responses, `${method} ${path}`).toSatisfy((responses: object) =>
            Object.keys(responses).some((code) => code.startsWith('2')),
          );
        }
      expect((await cluster().http(1, 'GET', '/metrics')).body).toMatch(/^taskorg_is_master [01]$/m);
    });

    it('gives every operation one declared tag, and declares no other', async () => {
      const { tags, paths } = JSON.parse((await cluster().http(1, 'GET', '/v1/openapi.json')).body) as {
        tags: { name: string }[];
        paths: Record<string, Record<string, { tags?: string[] }>>;
      };
      const operations = Object.entries(paths).flatMap(([path, methods]) =>
        Object.entries(methods).map(([method, { tags = [] }]) => ({ route: `${method} ${path}`, tags })),
      );
      expect(
        operations.filter((one) => one.tags.length !== 1),
        'add the path to TAGS in openapi.ts',
      ).toEqual([]);
      expect(new Set(operations.flatMap((one) => one.tags))).toEqual(new Set(tags.map(({ name }) => name)));
    });

    it.skipIf(lacks('linux'))('exposes the metrics that the manual lists, and no others', async () => {
      const { body } = await cluster().http(1, 'GET', '/metrics');
      const exposed = [...body.matchAll(/^# TYPE (\w+)/gm)].map(([, name]) => name);
      const firstColumn = readFileSync('docs/metrics.md', 'utf8').match(/^\| `[^|]+/gm) ?? [];
      // This cluster has no replicated volume, off-site target, domain or check of a stack. Their own tests check those metrics.
      const listed = firstColumn.flatMap((cell) =>
        /taskorg_(volume|offsite|certificate|stack_check)_/.test(cell) ? [] : (cell.match(/\w+/g) ?? []),
      );
      expect(exposed).toContain('taskorg_term');
      expect(listed.sort()).toEqual(exposed.sort());
    });

    it('checks what it is given and drops no field of its answers', async () => {
      const listedNames = (query: string) =>
        cluster()
          .http(1, 'GET', `/v1/tasks${query}`)
          .then((r) => (JSON.parse(r.body) as { items: { name: string }[] }).items.map((t) => t.name));
      const error = async (...args: Parameters<CliCluster['http']>) => {
        const { status, body } = await cluster().http(...args);
        return {
          status,
          ...(JSON.parse(body) as { error: { code: string; message: string; details: { path: string }[] } }).error,
        };
      };
      expect(await error(1, 'POST', '/v1/tasks', '{"foo')).toMatchObject({
        status: 400,
        message: expect.stringContaining('not valid JSON'),
      });
      // The peer may hang up before the client has sent it all.
      const big = JSON.stringify({ name: 'big', command: 'x'.repeat(1_100_000) });
      const refused = await error(1, 'POST', '/v1/tasks', big).catch((e: NodeJS.ErrnoException) => ({ code: e.code }));
      expect(['too_large', 'EPIPE', 'ECONNRESET']).toContain(refused.code);
      expect(await listedNames('?all=true')).not.toContain('big');
      expect(await error(1, 'POST', '/v1/tokens', JSON.stringify({ foo: 1, uses: 'x' }))).toMatchObject({
        status: 400,
        code: 'invalid_input',
      });
      expect(await error(1, 'GET', '/v1/tasks?all=maybe')).toMatchObject({ status: 400, details: [{ path: 'all' }] });
      expect(await error(1, 'GET', '/v1/tasks?al=true')).toMatchObject({ status: 400 });
      expect(await error(1, 'GET', '/v1/nothing')).toMatchObject({ status: 404 });
      expect(JSON.parse((await cluster().http(1, 'POST', '/v1/tokens')).body)).toMatchObject({
        token: expect.any(String),
        uses: 1,
      });
      expect(JSON.parse((await cluster().http(1, 'POST', '/v1/tasks/talk/stop')).body)).toEqual({
        index: expect.any(Number),
        copies: expect.any(Number),
        changed: true,
      });
      expect(await listedNames('?all=true')).toContain('talk');
      expect(await listedNames('?all=false')).not.toContain('talk');
    });
  });
}
