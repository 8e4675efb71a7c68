import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import type { TestCluster } from './cluster.ts';

export function wrongInputTests({ cluster, cli, ok }: TestCluster): void {
  describe('wrong input', () => {
    it('exits with 2 and says what to do', async () => {
      const cases: [string[], RegExp][] = [
        [['foo'], /unknown command 'foo'\nHint: task-org --help/],
        [['ps', '--foo'], /unknown option '--foo'\nHint: task-org ps --help/],
        [['ps', '--format', 'xml'], /Allowed choices are table, json/],
        [['ps', '--filter', 'foo=1'], /no such field\nHint: fields: id, name/],
        [['logs', '--tail', 'x', 'talk'], /expected a whole number/],
        [['update', 'talk'], /needs --cpus, --cpuset-cpus or --memory\nHint: .*task-org compose update/],
        [['apply', '-f', 'no-such-file'], /there is no such file/],
        [
          ['run', '--runtime', 'process', '--cpus', 'x', '--memory', 'y', '--replicas', '-1', '--', 'true'],
          /cpus: .*'x'[\s\S]*memory: .*'y'[\s\S]*replicas: .*-1/,
        ],
        [['--host', 'nonsense', 'ps'], /expected unix:\/path\/api\.sock or http:\/\/host:port/],
      ];
      for (const [args, words] of cases)
        expect(await cli(1, ...args), args.join(' ')).toMatchObject({
          code: 2,
          out: '',
          err: expect.stringMatching(words),
        });
      const bad = await cluster().cli(1, ['apply', '-f', '-'], { stdin: 'name: "a b"\nreplicas: -3\nfoo: 1\n' });
      expect(bad).toMatchObject({
        code: 2,
        err: expect.stringMatching(/name: [\s\S]*standard input:1[\s\S]*replicas: [\s\S]*foo: /),
      });
    });

    it('no peer, and a peer elsewhere', async () => {
      expect(await cli(1, 'ps', '--data-dir', join(cluster().dir, 'none'))).toMatchObject({
        code: 1,
        err: expect.stringContaining('no peer is running here'),
      });
      expect(await cluster().cli(1, ['ps'], { env: { TASKORG_HOST: 'http://127.0.0.1:1' } })).toMatchObject({
        code: 1,
        err: expect.stringContaining('nothing listens there'),
      });
      expect(
        await cluster().cli(1, ['ps', '-q'], {
          env: { TASKORG_DATA_DIR: '/none', TASKORG_HOST: `unix:${join(cluster().dir, 'n2', 'api.sock')}` },
        }),
      ).toMatchObject({ code: 0 });
    });

    it('commands have help with examples', async () => {
      const commands = [
        'status',
        'up',
        'run',
        'apply',
        'ps',
        'logs',
        'exec',
        'rm',
        'top',
        'migrate',
        'verify',
        'node drain',
        'cluster status',
        'cluster restore',
        'backup export',
        'scenario run',
        'completion',
      ];
      expect(await ok(1, 'help', '--all')).toMatch(/Examples:\n {2}\$ /);
      for (const command of commands)
        expect(await ok(1, ...command.split(' '), '--help'), command).toMatch(/Examples:\n {2}\$ /);
    });
  });
}
