import { readFileSync } from 'node:fs';
import { expect, it } from 'vitest';

const section = (page: string, title: string): string =>
  readFileSync(page, 'utf8').split(`\n## ${title}\n`)[1]?.split('\n## ')[0] ?? expect.unreachable(title);
const firstColumn = (text: string): string[] => text.match(/(?<=^\| )[^|]+(?= \|)/gm)?.slice(2) ?? [];
const table = section('docs/testing.md', 'The tests of the guarantees');

it('every promise has a row in the table of tests', () => {
  const promises = section('docs/guarantees.md', 'What is guaranteed').match(/(?<=^- \*\*).+?(?=[.,]?\*\*)/gm) ?? [];
  const events = firstColumn(section('docs/guarantees.md', 'What happens to an exclusive replica'));
  expect(Math.min(promises.length, events.length)).toBeGreaterThan(0);
  for (const text of [...promises, ...events])
    expect(table).toContain(`| ${text.replaceAll(/\[|\]\(.*?\)/g, '')} | \``);
});

it.each([...table.matchAll(/`(\S+)` "(.+?)"/g)].map(([, name = '', title = '']) => [name, title]))(
  'CI runs %s: %s',
  (name, title) => {
    const file = `test/${name}.test.ts`;
    expect(name).not.toMatch(/^soak\//);
    const text = readFileSync(file, 'utf8');
    expect(text).toContain(title);
    const before = text.slice(0, text.indexOf(title));
    // These are the start of the test, and of the suite around it.
    for (const start of [/^\s*(?:it|test)\b/m, /^(?:describe|it|test)\b/m])
      expect(before.split(start).at(-1)).not.toMatch(/^\.skipIf\(\s*lacks\('soak'/);
  },
);
