import { expect, it } from 'vitest';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { requiredGrants } from '#model/host-access.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';
import { socketWarnings } from '#model/task-socket-view.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { withDefaultSocketView } from '#services/api/default-socket-view.ts';
import { load } from '#test/features/applications/compose/project.ts';

const BIND = '/var/run/docker.sock:/tmp/docker.sock:ro';
const parse = (fields: object) => parseTaskDocument({ name: 'proxy', image: 'proxy:1', binds: [BIND], ...fields });
function specOf(fields: object = {}): TaskSpec {
  const parsed = parse(fields);
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  return parsed.spec;
}

/** On a cluster of two machines, of which the first is down and the second allows `allow`. */
function admit(spec: TaskSpec, allow: string[], before?: TaskSpec): TaskSpec {
  const state = { cluster: { version: 14 }, tables: new Map(), peers: new Map(['n1', 'n2'].map((id) => [id, {}])) };
  const facts = new Map([['n2', { resources: { hostAccess: { allow } } }]]);
  return withDefaultSocketView({ state: () => state, facts: () => facts } as never, spec, before);
}

it('a bind of the socket gets the view where no machine allows the real one, and needs no grant', () => {
  const spec = admit(specOf(), ['/srv']);
  expect(spec).toEqual(specOf({ socketView: true }));
  expect(spec.socketView).toEqual(['/tmp/docker.sock']);
  expect(spec).not.toHaveProperty('binds');
  expect(requiredGrants(spec)).toEqual([]);
  expect(socketWarnings(spec)).toEqual([expect.stringContaining('read-only view')]);
  expect(parseTaskDocument(documentOf(spec))).toEqual({ ok: true, spec });
});

it('the spec is unchanged where the socket is allowed, was deployed, or is demanded', () => {
  const spec = specOf();
  for (const admitted of [admit(spec, ['engine-socket']), admit(spec, [], spec)]) expect(admitted).toEqual(spec);
  expect(spec).not.toHaveProperty('socketView');
  expect(socketWarnings(spec)).toEqual([expect.stringMatching(/one machine only.*socketView: true/)]);
  const demanded = admit(specOf({ socketView: false }), []);
  expect([requiredGrants(demanded), socketWarnings(demanded)]).toEqual([['engine-socket'], []]);
});

it('a directory above the socket still needs its grant', () => {
  expect(requiredGrants(admit(specOf({ binds: [BIND, '/run:/host:ro'] }), []))).toContain('engine-socket');
});

it('warns a reader in the host network', () => {
  expect(socketWarnings(specOf({ socketView: true, networks: ['host'] }))[1]).toContain('no other machine');
});

it.each([
  [{ socketView: 'view' }, 'true, false'],
  [{ socketView: ['relative'] }, 'absolute path'],
  [{ socketView: ['/'] }, 'other than /'],
  [{ socketView: true, tmpfs: ['/tmp/docker.sock'] }, 'given twice'],
  [{ socketView: true, image: undefined, binds: undefined, command: 'a' }, 'only to containers'],
])('refuses %j', (fields, message) => {
  expect(
    JSON.stringify(parseTaskDocument(JSON.parse(JSON.stringify({ name: 'a', image: 'a', binds: [BIND], ...fields })))),
  ).toContain(message);
});

it("a project's setting reaches only the services that mount the socket", () => {
  const project = load(`
x-task-org: {socketView: true}
services:
  a: {image: a, volumes: ['${BIND}']}
  b: {image: a}
  c: {image: a, x-task-org: {socketView: true}}
`);
  expect(translateProject(project).tasks.map(({ spec }) => spec.socketView)).toEqual([
    ['/tmp/docker.sock'],
    undefined,
    ['/var/run/docker.sock'],
  ]);
});
