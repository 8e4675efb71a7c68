import { readFileSync } from 'node:fs';
import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { buildArguments } from '#features/applications/compose/cli/build.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { stackFromText } from '#features/applications/compose/document.ts';
import { errorsOf, load, web } from './project.ts';

it.each([
  ['command: a "b c"', { name: 'shop-web', stack: 'shop', command: [], args: ['a', 'b c'], restart: { policy: 'no' } }],
  ['entrypoint: []', { command: [''] }],
  ['oom_score_adj: 0', { oomScoreAdj: 0 }],
  ['restart: "no"', { restart: { policy: 'no' } }],
  ['deploy: {restart_policy: {window: 1m}}', { restart: { policy: 'no' } }],
  ['x-task-org: {restart: always, onUnhealthy: stop}', { restart: { policy: 'always' }, onUnhealthy: 'stop' }],
  ['stop_grace_period: 2h', { stopGraceMs: 7_200_000 }],
  ['healthcheck: {test: ok, interval: 24h, retries: 5000}', { healthCheck: { intervalMs: 86_400_000, retries: 5000 } }],
  ['ports: ["0.0.0.0:80:81", "[::]:80:81"]', { ports: [{ host: 80, container: 81, mode: 'ingress' }] }],
  ['ports: [50000-50100:50000-50100]', { ports: Array.from({ length: 101 }, (_, i) => ({ host: 50_000 + i })) }],
  [
    'container_name: front',
    { containerName: 'front', networks: [{ name: 'shop_default', aliases: ['front', 'web'] }] },
  ],
  ['network_mode: host', { networks: [{ name: 'host' }] }],
  [
    'healthcheck: {test: ok}',
    { healthCheck: { check: { command: ['/bin/sh', '-c', 'ok'] }, intervalMs: 30_000, startIntervalMs: 250 } },
  ],
  [
    'deploy: {resources: {limits: {cpus: "2", memory: 1g}}}',
    { cpus: 2, memoryBytes: 2 ** 30, reservations: { cpus: 0, memoryBytes: 0 } },
  ],
  [
    'deploy: {mode: global, update_config: {parallelism: 2, delay: 1m}}',
    { mode: 'global', update: { parallelism: 2, delayMs: 60_000 } },
  ],
  [
    'volumes: ["/srv/a/:/a:ro", {type: tmpfs, target: /t, tmpfs: {size: 1k}}]',
    { binds: [{ source: '/srv/a', readOnly: true }], tmpfs: ['/t:size=1024'] },
  ],
  ['x-task-org: {backup: 1m, priority: 3}', { backup: { everyMs: 60_000 }, priority: 3 }],
])('translates %s', (line, spec) => {
  const project = load(web(line));
  expect(translateProject(project).tasks).toMatchObject([{ spec }]);
  expect([...project.diagnostics.warnings]).toEqual([]);
});

it("gives the project's restart policy only to services that have none", () => {
  const compose = 'x-task-org: {restart: on-failure}\nservices: {a: {image: a}, b: {image: b, restart: "no"}}';
  const { tasks } = stackFromText({ compose, name: 'shop' });
  expect(tasks.map(({ spec }) => spec.restart.policy)).toEqual(['on-failure', 'no']);
});

it('puts loopback ports on every machine if the project or the service asks', () => {
  const ports = 'ports: ["127.0.0.1:81:80", "[::1]:82:80/udp", "127.0.0.1::80", "192.0.2.1:83:80", "84:80"]';
  const chosen = (project: boolean, ...lines: string[]): number[] => {
    const text = `${web(ports, ...lines)}\nx-task-org: {loopbackOnEveryMachine: ${project}}`;
    const [task] = translateProject(load(text)).tasks;
    return task?.spec.ports.flatMap(({ host, everyMachine }) => (everyMachine ? host : [])) ?? [];
  };
  expect(chosen(true)).toEqual([81, 82]);
  expect(chosen(false)).toEqual([]);
  expect(chosen(false, 'x-task-org: {loopbackOnEveryMachine: true}')).toEqual([81, 82]);
  expect(chosen(true, 'x-task-org: {loopbackOnEveryMachine: false}')).toEqual([]);
  expect(errorsOf(() => chosen(true, 'x-task-org: {loopbackOnEveryMachine: often}'))).toContain(
    'loopbackOnEveryMachine',
  );
});

it.each([
  'ports: ["192.168.1.5:80:80"]',
  'networks: {default: {ipv6_address: "fd00::1"}}',
  'stop_grace_period: 169h',
  'healthcheck: {test: ok, interval: 169h}',
  'healthcheck: {test: ok, timeout: 169h}',
  'healthcheck: {test: ok, start_period: 169h}',
  'healthcheck: {test: ok, retries: 1000001}',
])('warns of %s', (line) => {
  const project = load(web(line));
  translateProject(project);
  expect([...project.diagnostics.warnings]).toEqual([expect.stringContaining('compose.yaml:4: services.web.')]);
});

it.each(['pid: container:a', 'restart: sometimes', 'mem_limit: 1k', 'x-task-org: {backup: often}'])(
  'refuses %s with its own file and line',
  (line) => {
    const project = load({ 'compose.yaml': web(), 'compose.override.yaml': web(line) });
    expect(errorsOf(() => translateProject(project))).toContain(
      `compose.override.yaml:4: services.web.${line.split(':')[0]}`,
    );
  },
);

it('runs the example without a warning, and every mount survives', () => {
  const project = load(readFileSync('examples/uploads/compose.yaml', 'utf8'));
  const { tasks, mounts } = translateProject(project);
  expect(tasks.flatMap(({ spec }) => (spec.group ? spec.service : []))).toEqual(['app', 'worker']);
  expect(
    tasks
      .filter(({ spec }) => spec.backup)
      .map(({ spec }) => spec.name.replace(/^[a-z]+-/, ''))
      .sort(),
  ).toEqual(['app.volumes', 'db', 'redis']);
  expect(mounts.map(({ survives }) => survives)).toEqual(Array(6).fill(true));
  expect([...project.diagnostics.warnings]).toEqual([]);
});

it('names the config that is too large', () => {
  const compose = `${web('configs: [big]')}\nconfigs: {big: {content: ${'x'.repeat(62_000)}}}`;
  expect(errorsOf(() => stackFromText({ name: 'shop', compose }))).toContain('compose.yaml:5: configs.big: is larger');
});

it('passes build options to docker', () => {
  expect(buildArguments(load(web('build: {context: src, target: dev, args: [A=b c]}')), 'web')).toEqual([
    'build',
    '--tag=a',
    '--file=/shop/src/Dockerfile',
    '--target=dev',
    '--build-arg=A=b c',
    '--',
    '/shop/src',
  ]);
});

it("gives pasted text neither the machine's files nor its environment", () => {
  const paste = (line: string) => stackFromText({ name: 'shop', compose: web(line), env: 'A=1' });
  expect(paste('environment: [A, PATH]').tasks[0]?.spec.env).toEqual({ A: '1' });
  expect(errorsOf(() => paste(`env_file: ${import.meta.filename}`))).toContain('there is no file');
  expect(errorsOf(() => paste('volumes: ["./a:/a"]'))).toContain('needs the project directory');
});

it('answers any value of a key with a stack or an input error', async () => {
  const keys =
    'build ports volumes networks depends_on deploy healthcheck secrets extends environment ulimits x-task-org links init scale gpus';
  const word = fc.constantFrom(
    'web',
    'target',
    'source',
    'type',
    'bind',
    'service',
    'backup',
    'test',
    'constructor',
    'toString',
    '__proto__',
    '/a',
    '80',
    '',
    '$',
  );
  const value = fc.anything({
    key: word,
    values: [word, fc.integer(), fc.boolean(), fc.constant(null)],
    maxDepth: 2,
    maxKeys: 3,
  });
  await fc.assert(
    fc.property(fc.constantFrom(...keys.split(' ')), value, (key, item) => {
      expect(() => errorsOf(() => translateProject(load(web(`${key}: ${JSON.stringify(item)}`))))).not.toThrow();
    }),
    { seed: 1, numRuns: 300 },
  );
});
