import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { rows, type TestCluster } from './cluster.ts';

export function runningTaskTests({ cluster, cli, ok }: TestCluster): void {
  describe('running tasks', () => {
    it('exec here and elsewhere: output, input, environment, exit code', async () => {
      for (const n of [1, 3]) {
        expect(await cli(n, 'exec', '-e', 'A=b', 'talk', 'sh', '-c', 'echo $A; echo err >&2; exit 7')).toEqual({
          code: 7,
          out: 'b\n',
          err: 'err\n',
        });
        expect(await cluster().cli(n, ['exec', '-i', 'talk', 'cat'], { stdin: 'through' })).toMatchObject({
          code: 0,
          out: 'through',
        });
        expect(await ok(n, 'exec', 'talk', 'sh', '-c', 'echo $#', 'sh', ...Array(1000).fill('x'))).toBe('1000\n');
      }
    });

    it('exec -i ends with its command, though its input goes on', async () => {
      for (const n of [1, 3]) {
        const session = cluster().follow(n, ['exec', '-i', 'talk', 'sh', '-c', 'read line; exit 5']);
        session.stdin?.on('error', () => {});
        session.stdin?.write('go\n');
        expect(await once(session, 'close')).toEqual([5, null]);
      }
    });

    it('logs of a task on another machine: tail, follow, and a reader that leaves', async () => {
      await until('talk has two lines', 30_000, async () => (await ok(1, 'logs', 'talk')).includes('line 2'));
      expect((await ok(1, 'logs', '--tail', '2', 'talk')).trim().split('\n')).toHaveLength(2);
      const following = cluster().follow(1, ['logs', '-f', '--tail', '1', 'talk']);
      const seen: string[] = [];
      if (following.stdout)
        for await (const line of createInterface({ input: following.stdout })) if (seen.push(line) === 4) break;
      following.stdout?.destroy();
      const [code] = (await once(following, 'close')) as [number | null];
      expect(code).toBe(0);
      const numbers = seen.map((line) => Number(line.replace('line ', '')));
      expect(numbers).toEqual(numbers.map((_, i) => (numbers[0] ?? 0) + i));
    });

    it('stats and top', async () => {
      expect(rows(await ok(1, 'stats', '--format', 'json', '--filter', 'task=talk'))[0]).toMatchObject({
        node: 'n3',
        slot: 0,
        pids: expect.any(Number),
      });
      expect(await ok(2, 'top', '-n', '1')).toMatch(/NODE[\s\S]*n3[\s\S]*TASK[\s\S]*talk/);
    });

    it('why: from any peer, with names, and what the master found of each machine', async () => {
      const why = await ok(2, 'why', 'talk');
      expect(why).toMatch(/accepted \(whole task\), by n[123]/);
      expect(why).toContain('assigned to n3');
      expect(why).not.toMatch(/12D3KooW|slot -1/);
      await ok(1, 'run', '--runtime', 'process', '--name', 'never', '--constraint', 'node.name==none', '--', 'true');
      const reason = /never: pending: all 3 machines[\s\S]*- n2: does not match node\.name==none/;
      // Accepted is not yet looked at: the master's reasons come a moment later.
      for (const n of [1, 2, 3])
        await until(`n${n} says why`, 50_000, async () => reason.test(await ok(n, 'why', 'never')));
      expect(await cli(2, 'logs', 'never')).toMatchObject({
        code: 1,
        err: expect.stringContaining('task-org why never'),
      });
    });

    it('events: kept ones, a span, and as they come', async () => {
      expect(await ok(3, 'events')).toMatch(/peer\.admitted +n2/);
      expect(rows(await ok(1, 'events', '--since', '1h', '--format', 'json'))[0]).toMatchObject({
        type: 'cluster.created',
        at: expect.any(Number),
      });
      const following = cluster().follow(2, ['events', '-f', '--format', 'json']);
      let submitted: Promise<string> | undefined;
      if (following.stdout)
        for await (const line of createInterface({ input: following.stdout })) {
          submitted ??= ok(1, 'run', '--runtime', 'process', '--name', 'seen', '--', 'sleep', '600');
          const event = JSON.parse(line) as { type: string; subject: string };
          if (event.type === 'task.accepted' && event.subject === 'seen') break;
        }
      await submitted;
      following.kill();
    });
  });

  describe('input', () => {
    it('--rm removes a task that finishes, fails or is stopped', async () => {
      const run = ['run', '--rm', '--wait', '--name', 'once', '--runtime', 'process', '--'];
      await ok(2, ...run, 'true');
      expect(await cli(2, ...run, 'sh', '-c', 'exit 3')).toMatchObject({
        code: 1,
        err: expect.stringContaining('code 3'),
      });
      await ok(1, ...run, 'sleep', '300');
      await ok(1, 'stop', 'once');
      expect(await ok(1, 'ps', '-a')).not.toContain('once');
    });

    it('rm needs no force for a task without replicas', async () => {
      await ok(1, 'run', '--name', 'idle', '--replicas', '0', '--runtime', 'process', '--', 'true');
      await ok(1, 'rm', 'idle');
    });

    it('apply leaves alone a task whose id starts with the name; the API keeps numbers as typed', async () => {
      const body = '{"name":"nightly","command":["true"],"replicas":0,"env":{"V":1.10}}';
      await cluster().http(1, 'POST', '/v1/tasks?id=backup-2026', body);
      const stdin = 'name: backup\ncommand: sleep 7\nreplicas: 0';
      expect(await cluster().cli(1, ['apply', '-f', '-'], { stdin })).toMatchObject({ out: 'backup created\n' });
      // Equal values are encrypted alike, so nothing changes if the number was kept as typed.
      const asText = await cluster().http(1, 'PUT', '/v1/tasks/nightly', body.replace('1.10', '"1.10"'));
      expect(JSON.parse(asText.body)).toMatchObject({ changed: false });
    });
  });
}
