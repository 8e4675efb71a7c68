// biome-ignore-all lint/suspicious/noTemplateCurlyInString: these are Compose variables
import { expect, test } from 'vitest';
import { expectImageNames, translateProject } from '#features/applications/compose/translate/stack.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { load } from './project.ts';

function mistakesIn(fields: string): string[] {
  try {
    const project = load(`services:\n  web: {hostname: "a\${OTHER}", ${fields}}\n`);
    translateProject(project);
    expectImageNames(project);
    return [];
  } catch (error) {
    return toTaskOrgError(error).details.map(({ message }) => message);
  }
}

test.each([
  'image: a, volumes: ["${X}:/www"]',
  'image: a, volumes: ["/srv:${X}"]',
  'image: a, volumes: [{type: bind, source: /srv, target: "${X}"}]',
  'image: a, ports: ["8080:${X}"]',
  'image: a, mem_limit: "${X}"',
  'image: a, healthcheck: {test: "true", interval: "${X}"}',
  'image: a, env_file: "${X}/app.env"',
  'image: a, environment: {FIRST: "${X}"}, cpus: "${X}"',
  'image: "${X}/a"',
  'image: "a:${X}"',
  'image: "${X}"',
])('the mistake in %s names its unset variable', (fields) => {
  expect(mistakesIn(fields)[0]).toMatch(/\. The variable X is not set; set it in \.env$/);
});

test('a mistake names all unset variables of its value, and those of no other value', () => {
  expect(mistakesIn('image: a, volumes: ["${X}${Y}:/www", ":/data"], mem_limit: much')).toEqual([
    expect.stringContaining('The variables X, Y are not set; set them in .env'),
    expect.not.stringContaining('variable'),
    expect.not.stringContaining('variable'),
  ]);
});

test("the colons of a registry's IPv6 address are no empty parts", () => {
  expect(mistakesIn('image: "[fd00::1]:5000/app:1"')).toEqual([]);
});
