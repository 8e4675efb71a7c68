import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { rows, type TestCluster } from './cluster.ts';

export function taskTests({ cluster, cli, ok }: TestCluster): void {
  describe('tasks', () => {
    it('ps: table, json with stable names, ids, filters, end of an id as a name', async () => {
      const [task] = rows(await ok(2, 'ps', '--format', 'json', '--filter', 'name=talk'));
      expect(task).toMatchObject({
        name: 'talk',
        runtime: 'process',
        node: 'n3',
        state: 'running',
        desired: 'running',
        generation: '1.1',
        error: '',
        startedAt: expect.any(Number),
      });
      expect((await ok(1, 'ps', '-q', '--filter', 'state=running')).trim()).toBe(task?.id);
      expect(JSON.parse(await ok(1, 'inspect', String(task?.id).slice(-12)))).toMatchObject([
        { name: 'talk', spec: { name: 'talk' }, decisions: expect.any(Array) },
      ]);
      expect(await ok(1, 'ps')).not.toContain('\u001b');
    });

    it('apply: many documents, JSON, standard input; unchanged stays as it is', async () => {
      const yaml = 'name: a1\ncommand: sleep 600\n---\nname: a2\ncommand: [sleep, "600"]\nreplicas: 2\n';
      writeFileSync(join(cluster().dir, 'many.yaml'), yaml);
      writeFileSync(join(cluster().dir, 'one.json'), JSON.stringify({ name: 'a3', command: ['sleep', '600'] }));
      expect(await ok(1, 'apply', '--wait', '-f', 'many.yaml')).toBe('a1 created\na2 created\n');
      expect(
        (
          await cluster().cli(2, ['apply', '-f', '-'], {
            stdin: yaml.replace('a1\ncommand: sleep 600', 'a1\ncommand: sleep 601'),
          })
        ).out,
      ).toBe('a1 updated\na2 unchanged\n');
      expect(await ok(3, 'apply', '--wait', '-f', 'one.json')).toBe('a3 created\n');
      expect(await ok(1, 'stop', 'a1', 'a2', 'a3')).toBe('a1\na2\na3\n');
      expect(await ok(1, 'apply', '--wait', '-f', 'one.json')).toBe('a3 started\n');
      expect(await ok(1, 'restart', 'a3')).toBe('a3\n');
      expect(await cli(1, 'rm', 'a3')).toMatchObject({ code: 1, err: expect.stringContaining('task-org rm -f a3') });
      expect(await ok(2, 'rm', '-f', 'a1', 'a2', 'a3')).toBe('a1\na2\na3\n');
      expect(await cli(2, 'rm', 'a1', 'talk')).toMatchObject({
        code: 1,
        err: expect.stringContaining('2 of 2 were not changed'),
      });
    });

    it('publish --wait: accepted once, refused with the reason', async () => {
      const document = JSON.stringify({ name: 'pub', command: ['sleep', '600'] });
      expect(await cluster().cli(2, ['publish', '--wait', '-f', '-'], { stdin: document })).toMatchObject({ code: 0 });
      expect(await cluster().cli(3, ['publish', '--wait', '-f', '-'], { stdin: document })).toMatchObject({
        code: 1,
        err: expect.stringContaining('a task called pub exists'),
      });
    });

    it('migrate --job: replica by replica, on where one does not move, and says so', async () => {
      const run = (...more: string[]): Promise<string> =>
        ok(1, 'run', '--runtime', 'process', '--wait', '--job', 'shop', ...more, '--', 'sleep', '100000');
      await run('--name', 'pinned', '--constraint', 'node.name==n2');
      await run('--name', 'shop', '--replicas', '2');
      const ofShop = async (): Promise<Record<string, unknown>[]> =>
        rows(await ok(1, 'ps', '--filter', 'job=shop', '--format', 'json'));
      expect((await ofShop()).map((t) => t.name).sort()).toEqual(['pinned', 'shop']);
      // Its machine may record its measured need at any moment.
      const bystander = async () => ({ ...JSON.parse(await ok(1, 'inspect', 'talk'))[0], need: undefined });
      const before = await bystander();
      const moved = await cli(1, 'migrate', '--job', 'shop', '--to', 'n3');
      expect(moved.out).toMatch(/^shop\.0: .*n3/m);
      expect(moved.out).toMatch(/^shop\.1: .*n3/m);
      expect(moved.out).toMatch(/^shop\.\d: n\d -> n3, not running for about \d+ ms$/m);
      expect(moved.out + moved.err).toMatch(/pinned.*it (resumed|keeps running) where it (was|is)/);
      expect(moved).toMatchObject({
        code: 1,
        err: expect.stringContaining('1 of 3 replicas of job shop did not move'),
      });
      const nodes = new Map((await ofShop()).map((t) => [t.name, t.node]));
      expect([nodes.get('pinned'), nodes.get('shop')]).toEqual(['n2', 'n3']);
      expect(await bystander()).toEqual(before);
      expect(await cli(1, 'migrate', '--job', 'shop', 'talk')).toMatchObject({ code: 2 });
      expect(await cli(1, 'migrate', '--job', 'none')).toMatchObject({ code: 1 });
      await ok(1, 'rm', '-f', 'pinned', 'shop');
    });

    it('run --wait gives up in time, says on what it waits and where to look', async () => {
      // Another peer would have to get the reason from the master within that second.
      const { masterName } = JSON.parse(await ok(1, 'cluster', 'status', '--format', 'json'));
      const ran = await cli(
        Number(masterName.slice(1)),
        'run',
        '--runtime',
        'process',
        '--wait',
        '--wait-timeout',
        '1',
        '--name',
        'late',
        '--constraint',
        'node.name==none',
        '--',
        'true',
      );
      expect(ran).toMatchObject({
        code: 1,
        err: expect.stringMatching(
          /task late does not run after 1 s \(pending: all 3 machines[\s\S]*Hint: task-org why late/,
        ),
      });
    });
  });
}
