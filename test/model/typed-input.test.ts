import { describe, expect, it } from 'vitest';
import { resolveConfig } from '#model/config.ts';
import { documentOf } from '#model/task-document-of.ts';
import { parseTaskDocuments } from '#model/task-document-text.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { parseScenario } from '#chaos/scenario/schema.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { parseJobDocument } from '#features/compute/jobs/document.ts';
import { parseHosts } from '#features/cluster/ssh-install/model.ts';
import { errorsOf, load, web } from '#test/features/applications/compose/project.ts';

const BASE = 'name: a\nimage: shop:1\n';
const tcp = (host: number, container: number, more = {}) => ({ host, container, protocol: 'tcp', ...more });
const repeat = (count: number, line: (i: number) => string): string =>
  Array.from({ length: count }, (_, i) => line(i)).join('\n');

function read(text: string, format: 'yaml' | 'json' = 'yaml') {
  const result = parseTaskDocuments(text, format);
  if (!result.ok) throw new Error(result.issues.map((issue) => issue.message).join('\n'));
  return result;
}

describe('values as people type them', () => {
  it.each(['1.10', '0123', '1234567890123456789', '81234e5', '0x1F', 'True', 'yes', '22:22', '.inf', '+49', '-0'])(
    'keeps %s as text',
    (text) => {
      const { documents } = read(`${BASE}env: {V: ${text}}\nlabels: {${text}: ${text}}\nargs: [${text}]`);
      expect(parseTaskDocument(JSON.parse(JSON.stringify(documents[0])))).toMatchObject({
        spec: { env: { V: text }, labels: { [text]: text }, args: [text] },
      });
    },
  );

  it.each([
    ['cpus: &n 1.50\nenv: {N: *n}', { cpus: 1.5, env: { N: '1.50' } }],
    ['cpus: ".5"\nreplicas: "2"', { cpus: 0.5, replicas: 2 }],
    ['memory: 1Gi', { memoryBytes: 2 ** 30 }],
    ['gpus: all', { gpus: 1, allGpus: true }],
    ['restart: unless-stopped', { restart: { policy: 'always' } }],
    ['restart: {policy: unless-stopped}', { restart: { policy: 'always' } }],
    ['autoRemove: yes', { autoRemove: true, restart: { policy: 'no' } }],
    ['env: {discovery.type: x}', { env: { 'discovery.type': 'x' } }],
    ['ports: [127.0.0.1:81:80]', { ports: [tcp(81, 80, { hostIp: '127.0.0.1' })] }],
    ['ports: ["[::1]::80"]', { ports: [tcp(0, 80, { hostIp: '::1' })] }],
    ['ports: [90-91:80-81, 5-6]', { ports: [tcp(90, 80), tcp(91, 81), tcp(0, 5), tcp(0, 6)] }],
  ])('reads and exports %j', (text, expected) => {
    const { specs } = read(BASE + text);
    expect(specs).toMatchObject([expected]);
    for (const spec of specs) expect(parseTaskDocument(documentOf(spec))).toEqual({ ok: true, spec });
  });

  it.each([
    ['ports: [90-92:80-81]', 'equal length'],
    ['ports: [1-65535]', 'at most 256'],
    ['ports: [localhost:80:80]', 'IP address'],
    ['autoRemove: true\nrestart: always', 'conflicts'],
    ['autoRemove: true\nvolumes: [d:/d]', 'last backup'],
    ['env:\n  P: !secret', 'must be quoted'],
    ['cpus:\u00a01\nuser: a', 'non-breaking space'],
    ['env: {A: 1, A: 2}', 'given twice'],
    ['env: &e {A: *e}', 'no anchor'],
    ['labels: {a: {toString: 1}}', 'found an object'],
  ])('refuses %j', (text, message) => expect(() => read(BASE + text)).toThrow(message));

  it('merges maps: own keys win, then earlier bases', () => {
    const { specs } = read('- &a {name: a, image: x}\n- &b {name: b, image: y, cpus: 2}\n- {name: c, <<: [*a, *b]}');
    expect(specs[2]).toMatchObject({ name: 'c', image: 'x', cpus: 2 });
  });

  it('reads JSON with a byte order mark', () => {
    expect(read('\ufeff{"name":7,"image":"x","env":{"V":1.10}}', 'json').specs).toMatchObject([
      { name: '7', env: { V: '1.10' } },
    ]);
  });

  it('warns of shell syntax and placeholders, but not inside sh -c', () => {
    expect(read(`${BASE}command: a && b\nenv:\n  P: \${P}`).warnings.map((w) => w.path)).toEqual(['command', 'env.P']);
    expect(read(`${BASE}command: sh -c 'a && b $C'`).warnings).toEqual([]);
  });

  it('applies to peer configuration and scenarios too', () => {
    expect(resolveConfig({ file: { path: 'p.yaml', text: 'name: 007\nlabels: {rack: 3, ssd: true}' } })).toMatchObject({
      config: { name: '007', labels: { rack: '3', ssd: 'true' } },
    });
    const text =
      'name: s\ndescription: d\ntopology: {peers: 3, runtime: process}\nload: [{at: 0s, run: {name: a, env: {V: 1.10}}}]\nfaults: []\nexpectations: {}';
    expect(parseScenario(text, 's.yaml').load[0]?.run).toMatchObject({ env: { V: '1.10' } });
  });
});

describe('limits', () => {
  it.each([
    ['many keys', `env:\n${repeat(100_000, (i) => `  K${i}: 1`)}`, 'at most 10000 entries'],
    ['nested brackets', '['.repeat(3_000_000), '64 levels'],
    ['a flood of syntax errors', `[${','.repeat(1000)}]`, 'more syntax errors'],
    ['nested lists', '- '.repeat(1_000_000), '64 levels'],
    ['multiplying aliases', `- &a0 x\n${repeat(40, (i) => `- &a${i + 1} [*a${i}, *a${i}]`)}`, 'aliases expanded'],
  ])('refuses %s', (_name, text, message) => expect(() => read(text)).toThrow(message));

  it('caps the issues of a file', () => {
    expect(
      parseTaskDocuments(
        repeat(500, () => '- {x: 1}'),
        'yaml',
      ),
    ).toHaveProperty('issues.length', 100);
  });
});

const configOf = (text: string, path = 'peer.yaml') => resolveConfig({ file: { path, text } });

describe('dotted keys, and keys without entries', () => {
  it('are read in the configuration', () =>
    expect(
      configOf('allow:\n# - /a\ndns:\nimages.keepUnused: 1h\nimages: {registry: never}\nlabels.a.b: 1.10'),
    ).toMatchObject({
      config: { allow: [], images: { keepUnusedMs: 3_600_000, registry: 'never' }, labels: { 'a.b': '1.10' } },
      origins: { 'images.keepUnused': 'peer.yaml:4', labels: 'peer.yaml:6' },
    }));

  it.each([
    ['api.port: 1\napi: {port: 2}', 'write it once, below api (peer.yaml:1)'],
    ['dns: {api.certFile: a}', 'belongs at the top level'],
    ['api.prot: 1', 'did you mean port?'],
    ['allowFromCluster:', 'expected true or false'],
  ])('are refused in %j', (text, message) => expect(JSON.stringify(configOf(text))).toContain(message));

  it('are read in documents', () => {
    expect(read(`${BASE}ports:\nenv:\nrestart.policy: "no"`).specs).toEqual(read(`${BASE}restart: "no"`).specs);
    expect(parseHosts('args:\nhosts: [{host: a}]', 'hosts.yaml')).toEqual([{ host: 'a', args: [] }]);
  });

  it("are read in x-task-org, where the project's value then applies", () => {
    const service = web('volumes: [/data]', 'x-task-org: {backup: , domains: , mounts: }');
    const { tasks } = translateProject(load(`${service}\nx-task-org: {backup.every: 7m}`));
    expect(tasks).toMatchObject([{ spec: { backup: { everyMs: 420_000 } } }]);
  });
});

it('keeps doubtful values, and warns of them', () => {
  expect(configOf('reserved.memory: 512\ndataDir: ~/a\ndata.quota: 1073741824')).toMatchObject({
    config: { reserved: { memoryBytes: 512 }, dataDir: '~/a' },
    warnings: [expect.stringMatching(/512 bytes.*peer.yaml:1/)],
  });
  const { warnings } = read(`${BASE}reservations: {memory: 64}\nshmSize: 64\nworkdir: ~/a\ncommand: ls ~/a`);
  expect(warnings.map(({ path }) => path)).toEqual(['reservations.memory', 'shmSize', 'workdir', 'command']);
  expect([...load(web('shm_size: 64')).diagnostics.warnings].join()).toContain('64 means 64 bytes');
  expect(parseJobDocument({ command: 'true', schedule: '0 4 * * *', timezone: 'BST' }, 'a')).toMatchObject({
    timetable: { timezone: 'Europe/London' },
    warnings: [{ path: 'timezone', message: expect.stringContaining('here means Europe/London') }],
  });
});

it.each([
  'hunter2',
  'user = me\npass = hunter2',
  '[remote]\npass = hunter2',
  '{"password": hunter2}',
  '{PW=hunter2}',
  'join: *hunter2',
  'join: |hunter2',
  'join: !a!hunter2 b',
  'join: "\\Uhunter2"',
  'env: hunter2',
  'env: [PW hunter2]',
  'env: ["PW: hunter2="]',
  'env: {PW=hunter2}',
  'listen: smtp://me:hunter2@host',
  'listen: torg1_hunter2',
  web('environment: PW hunter2'),
  web(`environment: {PW: "\${hunter2!}"}`),
])('no error about %j quotes the secret', (text) => {
  const results = [configOf(text), configOf(text, 'peer.json'), parseTaskDocuments(text, 'yaml')];
  expect(results.map(({ ok }) => ok)).toEqual([false, false, false]);
  expect(JSON.stringify([results, errorsOf(() => load(text))])).not.toContain('hunter2');
});
