import { expect, it } from 'vitest';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { load } from './project.ts';

it.each<[Record<string, object>, string[]]>([
  [{ a: { scale: 2 }, b: {} }, ['tasks.a to the replicas']],
  [{ a: { deploy: { replicas: 2, endpoint_mode: 'vip' } }, b: {} }, []],
])('warns about the names of %j', (fields, expected) => {
  const services = Object.fromEntries(Object.entries(fields).map(([name, more]) => [name, { image: 'a', ...more }]));
  const project = load(JSON.stringify({ services }));
  translateProject(project);
  expect([...project.diagnostics.warnings]).toEqual(expected.map((text) => expect.stringContaining(text)));
});
