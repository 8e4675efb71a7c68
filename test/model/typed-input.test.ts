import { describe, expect, it } from 'vitest';
import { resolveConfig } from '../../src/model/config.ts';
import { documentOf } from '../../src/model/task-document-of.ts';
import { parseTaskDocuments } from '../../src/model/task-document-text.ts';
import { parseTaskDocument } from '../../src/model/task-document.ts';
import { parseScenario } from '../../src/chaos/scenario/schema.ts';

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
    ['ports: [1-65535]', 'at most 64'],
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
