// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are Compose variables
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { loadProject } from '#features/applications/compose/loader/load-project.ts';
import { renderProject } from '#features/applications/compose/loader/render.ts';
import { errorsOf, load, web } from './project.ts';

const ROOT = join(import.meta.dirname, 'projects');

// Each expected.json is the output of `docker compose config --format json`, version 5, with this directory as ROOT.
describe.each(['forms', 'merge'])('the project %s', (name) => {
  const expected: unknown = JSON.parse(
    readFileSync(join(ROOT, name, 'expected.json'), 'utf8').replaceAll('"ROOT/', `"${ROOT}/`),
  );

  it.each([
    ['as it is', (text: string) => text],
    ['with a BOM and CRLF', (text: string) => `\ufeff${text.replaceAll('\n', '\r\n')}`],
  ])('reads as in Docker %s', (_how, save) => {
    const readFile = (path: string) => (existsSync(path) ? save(readFileSync(path, 'utf8')) : undefined);
    expect(renderProject(loadProject({ cwd: join(ROOT, name), environment: {}, readFile }).model, false)).toEqual(
      expected,
    );
  });

  it('reads its own output unchanged', () => {
    expect(renderProject(load(JSON.stringify(expected)).model, false)).toEqual(expected);
  });
});

it('finds the project from a subdirectory, and prefers the shell to .env', () => {
  const files = { 'docker-compose.yml': web('user: $A$B'), '.env': 'A=1\nB=2\nCOMPOSE_PROJECT_NAME=other' };
  const project = load(files, { cwd: '/shop/src/deep', environment: { B: '3' } });
  expect([project.name, project.directory, project.services.get('web')?.user]).toEqual(['other', '/shop', '13']);
});

it('takes its files from COMPOSE_FILE, and then no override file', () => {
  const files = {
    '.env': 'COMPOSE_FILE=a.yml:b.yml',
    'a.yml': web(),
    'b.yml': web('user: b'),
    'compose.override.yml': web('user: c'),
  };
  expect(load(files).services.get('web')?.user).toBe('b');
});

it('enables services by profile or by name, with their dependencies first', () => {
  const text = 'services: {tool: {image: a, profiles: [x], depends_on: [db]}, db: {image: a}, web: {image: a}}';
  const selected = [{}, { profiles: ['x'] }, { services: ['tool'] }].map((options) =>
    [...load(text, options).services.keys()].join(),
  );
  expect(selected).toEqual(['db,web', 'db,tool,web', 'db,tool']);
});

it.each([
  ['port: [80]', /services.web.port: unknown key.*ports/],
  ['ports: ["80:70000"]', /ports from 1 to 65535/],
  ['user: ${WHO:?say who}', /WHO has no value: say who/],
  ['user: "${WHO"', /no closing brace/],
  ['volumes: ["data:/d"]', /data is not declared/],
  ['depends_on: [web]', /cycle: web -> web/],
  ['depends_on: [db]', /no service db/],
  ['extends: web', /refers back to itself/],
  ['env_file: absent', /no file absent/],
  ['healthcheck: {interval: 5}', /with its unit/],
])('names the line of %s', (line, message) => {
  const errors = errorsOf(() => load(web(line)));
  expect(errors).toContain('compose.yaml:4: ');
  expect(errors).toMatch(message);
});

it('bounds includes and variables that multiply', () => {
  expect(errorsOf(() => load('include: [compose.yaml]'))).toContain('refers back');
  const doubling = Array.from({ length: 40 }, (_, i) => `V${i + 1}=$V${i}$V${i}`).join('\n');
  expect(errorsOf(() => load({ 'compose.yaml': web(), '.env': `V0=x\n${doubling}` }))).toContain('longer than 1 MiB');
});

// Each outcome is that of `docker compose config`, version 5.
describe('values are checked after merging', () => {
  const extending = (...lines: string[]): string => web('extends: {file: base.yml, service: plain}', ...lines);
  const webOf = (files: Record<string, string>) => load(files).services.get('web');

  it.each([
    'services: {plain: {user: u}, board: {volumes: }}',
    'services: {plain: {user: u}, board: {unknown: 1}}',
    'services: {plain: {extends: other}, other: {user: u}, board: {volumes: }}',
    'unknown: 1\nvolumes: {data: {unknown: 1}}\nservices: {plain: {user: u}}',
  ])('reads only the extended services of %j', (base) => {
    expect(webOf({ 'compose.yaml': extending(), 'base.yml': base })?.user).toBe('u');
  });

  it.each([
    ['volumes: ', 'volumes: [/data]', { volumes: [{ target: '/data' }] }],
    ['volumes: [/data]', 'volumes: ', { volumes: [{ target: '/data' }] }],
    ['mem_limit: "${UNSET}"', 'mem_limit: 1k', { mem_limit: '1024' }],
    ['unknown: 1', 'unknown: !reset null', { image: 'a' }],
  ])('extends %j with %j', (base, own, expected) => {
    const files = { 'compose.yaml': extending(own), 'base.yml': `services: {plain: {${base}}}` };
    expect(webOf(files)).toMatchObject(expected);
  });

  it.each([
    ['environment: {A: b}', 'environment: ', { environment: { A: 'b' } }],
    ['ports: ["80"]', 'ports: ', { ports: [{ target: 80 }] }],
    ['mem_limit: much', 'mem_limit: 1k', { mem_limit: '1024' }],
  ])('overrides %j with %j', (base, own, expected) => {
    expect(webOf({ 'compose.yaml': web(base), 'compose.override.yaml': web(own) })).toMatchObject(expected);
  });

  it.each([
    [{ 'compose.yaml': extending(), 'base.yml': 'services: {plain: {volumes: }}' }, 'base.yml:1'],
    [{ 'compose.yaml': web(), 'compose.override.yaml': web('volumes:') }, 'compose.override.yaml:4'],
    [{ 'compose.yaml': web('mem_limit: 1k'), 'compose.override.yaml': web('mem_limit: much') }, 'override.yaml:4'],
    [{ 'compose.yaml': `${web('mem_limit: much')}\n  other: {extends: web, mem_limit: 1k}` }, 'compose.yaml:4'],
    [{ 'compose.yaml': web('profiles: [off]', 'volumes:') }, 'compose.yaml:5'],
  ])('refuses what remains invalid in %j', (files, place) => {
    expect(errorsOf(() => load(files))).toContain(place);
  });
});

it('reads a mount with an unknown option, and warns', () => {
  const { services, diagnostics } = load(web('volumes: ["/a:/b:ro,U"]'));
  expect(services.get('web')?.volumes).toMatchObject([{ source: '/a', read_only: true }]);
  expect([...diagnostics.warnings]).toEqual([expect.stringContaining("'U' is not a mount option")]);
});
