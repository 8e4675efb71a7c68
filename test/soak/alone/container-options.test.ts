import { existsSync, mkdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { EngineApi } from '#test/fixtures/plain-engine-api.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { testEngine } from '#test/fixtures/docker-engine.ts';
import { BUSYBOX, importBusybox } from '#test/fixtures/images.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const WAIT = { timeout: 40_000, interval: 500 };
const OPTIONS = `--hostname shop --tmpfs /scratch:size=1m --shm-size 8m --ulimit locks=100:200 --init --read-only -t
  --add-host db=127.0.0.9 --dns 127.0.0.53 --sysctl kernel.msgmax=4096 --cap-drop ALL --cap-add chown --group-add 77
  --security-opt no-new-privileges --log-opt max-size=1m --secret db --secret db,env=DB --secret db,target=/etc/key,uid=5,mode=0400`;
/** Commands in the container, and what they print. */
const CHECKS = {
  hostname: 'shop',
  'stat -fc %T /scratch /run/secrets/db': 'tmpfs tmpfs',
  'grep " /dev/shm" /proc/mounts | grep -o "size=[0-9]*"': 'size=8192',
  'grep locks /proc/self/limits | tr -dc "0-9 "': '100 200',
  'cat /proc/1/comm': 'docker-init',
  'touch /x 2>&1 | grep -o Read-only': 'Read-only',
  'grep -w db /etc/hosts': '127.0.0.9 db',
  'grep ^nameserver /etc/resolv.conf': 'nameserver 127.0.0.53',
  'cat /proc/sys/kernel/msgmax': '4096',
  'grep -E "CapBnd|NoNewPrivs" /proc/1/status': 'CapBnd: 0000000000000001 NoNewPrivs: 1',
  'grep Groups /proc/1/status | grep -o 77': '77',
  'echo $DB; cat /run/secrets/db': 'sesame sesame',
  'stat -c %u:%a /etc/key': '5:400',
};

it.skipIf(lacks('lab'))('container options, binds and secrets take effect', { timeout: 200_000 }, async () => {
  const engine = await testEngine();
  if (engine === undefined) throw new Error('no Docker Engine answers');
  const cluster = new TestCluster();
  const api = new EngineApi(engine.socketPath);
  onTestFinished(async () => {
    await cluster.dispose();
    api.close();
    await engine.stop();
  }, 60_000);
  await importBusybox(engine.socketPath);
  const media = join(cluster.dir, 'media');
  const env = { DOCKER_HOST: `unix://${engine.socketPath}`, TASKORG_ALLOW: media };
  cluster.extras.set(1, { args: ['--runtime', 'docker'], env });
  await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'docker', seed: 'test' });
  const cli = (...args: string[]) => cluster.cli(1, args);
  await cluster.cli(1, ['secret', 'create', 'db'], 'sesame');
  const refusal = await cli('run', '--privileged', BUSYBOX, 'true');
  expect.soft(refusal.stderr).toMatch(/--name (\S+), .* task-org allow --all --task \1 privileged/);

  const command = [BUSYBOX, 'sh', '-c', 'echo hello | tee /media/note; exec sleep 1000000'];
  expect(
    await cli('run', '--name', 'app', '-v', `${media}/new:/media`, ...OPTIONS.split(/\s+/), ...command),
  ).toMatchObject({ code: 0 });
  const why = async () => JSON.stringify(await cluster.call(1, 'GET', '/v1/tasks/app/why'));
  await expect.poll(why, WAIT).toContain(`has no ${media}/new`);
  mkdirSync(join(media, 'new'), { recursive: true });
  await expect.poll(why, WAIT).toContain('"now":"running');
  const script = Object.keys(CHECKS)
    .map((check) => `echo $(${check})`)
    .join('\n');
  expect.soft((await cli('exec', 'app', 'sh', '-c', script)).stdout.trim().split('\n')).toEqual(Object.values(CHECKS));
  expect.soft((await cli('logs', 'app')).stdout).toContain('hello');
  expect.soft(readFileSync(join(media, 'new/note'), 'utf8')).toBe('hello\n');
  expect.soft((await cli('migrate', 'app')).stderr).toContain('would stay behind');

  const containers = (await api.call('GET', '/containers/json')) as { Mounts: { Source: string }[] }[];
  const files = containers
    .flatMap(({ Mounts }) => Mounts.map(({ Source }) => Source))
    .filter((path) => path.includes('task-org-secrets'));
  expect.soft(files.filter(existsSync)).toHaveLength(2);
  await cli('rm', '-f', 'app');
  await expect.poll(() => files.filter(existsSync), WAIT).toEqual([]);
});
