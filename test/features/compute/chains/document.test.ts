import { expect, test } from 'vitest';
import { ChainSpec } from '#features/compute/chains/model.ts';
import { parseChainDocument, parseChainFile } from '#features/compute/chains/document.ts';
import { checker } from '#model/record-schemas.ts';
import { fillParameters } from '#features/compute/chains/model/parameters.ts';

const FILE = `name: camera
latency: 200ms
handlers:
  merge: { after: [faces, plates], command: merge }
  faces:
    after: decode
    image: faces:1
    env: { LEVEL: 1.10 }
    variants:
      accurate: { accuracy: 0.95, time: { GPU: 8ms, default: 90ms }, env: [MODEL=a=b] }
      fast: { accuracy: 0.8, port: 9000 }
  plates: { after: decode, command: plates }
  decode: { command: decode }
`;

test('sorts handlers, and gives variants the fields of their handler', () => {
  const result = parseChainFile(FILE, 'camera.yaml');
  if (!result.ok) throw new Error(JSON.stringify(result.issues));
  expect(checker(ChainSpec)(result.spec).ok).toBe(true);
  expect(result.spec.handlers.map(({ name }) => name)).toEqual(['decode', 'faces', 'plates', 'merge']);
  expect(result.spec.handlers[1]?.variants).toMatchObject([
    { times: [{ nodeType: 'gpu', ms: 8 }, { ms: 90 }], task: { env: { LEVEL: '1.10', MODEL: 'a=b', PORT: '8080' } } },
    { task: { image: 'faces:1', ports: [{ container: 9000, host: 0, hostIp: '127.0.0.1' }] } },
  ]);
  expect(parseChainDocument(result.document)).toEqual({ ok: true, spec: result.spec });
});

test.each([
  ['{ command: decode }', '{ command: decode, after: merge }', /cycle: merge after faces after decode after merge/],
  ['[faces, plates]', '[faces, plate]', /^handlers.merge.after: there is no handler 'plate'.*plates.*yaml:4/],
  ['[faces, plates]', '[faces, faces, plates]', /names faces twice/],
  ['command: plates }', 'command: plates, source: true }', /^handlers.plates.after: a source has no input.*yaml:12/],
  ['command: decode }', 'command: decode, source: true, replicas: 2 }', /^handlers.decode.replicas: a source has one/],
  ['  merge:', '  eye: { command: eye, source: true }\n  merge:', /^handlers.decode: has no input; add after: eye/],
  ['decode }', 'decode, source: true }\n  eye: { command: eye, source: true }', /^handlers.eye.source: decode is the/],
  ['decode }', `'decode \${ulr}' }\nparameters: { url: }`, /^handlers.decode.command: .*did you mean url.*yaml:13/],
  ['decode }', `decode, workdir: '\${url}' }\nparameters: { url: }`, /^handlers.decode.workdir: .*only in env/],
  ['0.95', '95', /^handlers.faces.variants.accurate.accuracy: .*0 to 1.*yaml:10/],
  ['200ms', '200', /^latency: /],
  ['image: faces:1', 'variant: quick', /variant: expected one of accurate, fast, found 'quick'/],
  ['{ command: decode }', '{}', /^handlers.decode.command: is required/],
  ['latency', 'latncy', /latency/],
])('refuses %s changed to %s', (from, to, message) => {
  const result = parseChainFile(FILE.replace(from, to), 'camera.yaml');
  expect(result.ok ? '' : `${result.issues[0]?.path}: ${result.issues[0]?.message}`).toMatch(message);
});

const specOf = (text: string) => (parseChainFile(text, 'camera.yaml') as { spec: ChainSpec }).spec;

test('fills in parameters once, and only in a chain that declares some', () => {
  const texts = [`\${url} \${level}`, `$\${url}`];
  const spec = specOf(`${FILE}parameters: { url: null, level: 1.10 }`);
  expect(fillParameters(texts, spec, { url: `$& \${level}` })).toEqual([`$& \${level} 1.10`, `\${url}`]);
  expect(fillParameters(texts, specOf(FILE), {})).toEqual(texts);
});
