import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';

function read(...domains: unknown[]) {
  const parsed = parseTaskDocument({ name: 'shop', image: 'shop', domains });
  if (!parsed.ok) return parsed.issues.map(({ path, message }) => `${path}: ${message}`).join('\n');
  expect(parseTaskDocument(documentOf(parsed.spec))).toEqual(parsed);
  return parsed.spec.domains;
}

describe('the domains of a task', () => {
  it.each([
    ['shop.example.org', { name: 'shop.example.org', port: 80 }],
    ['Shop.Example.org.:3000', { name: 'shop.example.org', port: 3000 }],
    ['example.org:8000/api/v1/', { name: 'example.org', port: 8000, path: '/api/v1' }],
    ['example.org/api/*', { name: 'example.org', port: 80, path: '/api' }],
    ['example.org/', { name: 'example.org', port: 80 }],
    ['*.example.org', { name: '*.example.org', port: 80 }],
    ['bücher.example', { name: 'xn--bcher-kva.example', port: 80 }],
    ['nas', { name: 'nas', port: 80 }],
    [
      { name: 'example.org:81', path: '/a', directives: 'header {\n X "{x}"\n}', issuer: 'cluster' },
      { name: 'example.org', port: 81, path: '/a', directives: 'header {\n X "{x}"\n}', issuer: 'cluster' },
    ],
  ])('reads %j', (given, expected) => {
    expect(read(given)).toEqual([expected]);
  });

  it.each([
    ...['', '*', '*.org', 'a.*.org', '-a.org', 'a..org', 'a_b.org', '10.0.0.1', '0x7f.1', `${'a'.repeat(64)}.org`],
    ...[
      'https://example.org',
      'a.org, b.org',
      'a.org {',
      '{host}',
      '{$HOME}.org',
      'a.org\nb.org',
      'me@a.org',
      'a.org:x',
    ],
  ])('refuses the name %j', (name) => {
    expect(read(name)).toMatch(/^domains\[0]: expected NAME\[:PORT]/);
  });

  it.each([
    ['a.org:0', 'expected a port'],
    ['a.org:65536', 'expected a port'],
    ['a.org/a b', 'expected a path'],
    ['a.org/{path}', 'expected a path'],
    ['a.org/a/../b', 'expected a path'],
    [{ name: 'a.org', path: 'api' }, 'expected a path'],
    [{ name: 'a.org', directives: '}\nb.org {\nrespond mine' }, 'braces'],
    [{ name: 'a.org', directives: 'header {' }, 'braces'],
    [{ name: 'a.org', directives: 'log\n bind 127.0.0.1' }, 'leave out the directive bind'],
    [{ name: 'a.org', issuer: 'me' }, 'domains[0]'],
  ])('refuses %j', (given, message) => {
    expect(read(given)).toContain(message);
  });

  it('does not count braces in text', () => {
    const directives = 'respond "a }" # }\nrespond <<JSON\n}\nJSON 200\nrespond `{ x`';
    expect(read({ name: 'a.org', directives })).toEqual([{ name: 'a.org', port: 80, directives }]);
  });

  it('refuses one domain twice, whatever its case', () => {
    expect(read('a.org/api', 'A.org:81/API')).toBe('domains[1]: a.org/api is given twice');
  });

  it('accepts no name or path that means anything in a Caddyfile', async () => {
    const text = fc.string({ unit: fc.constantFrom(...'aZ0.-*/:_ {}"`#$\\\n,@%ü。<'), maxLength: 12 });
    await fc.assert(
      fc.property(text, text, (name, path) => {
        for (const domains of [read(name), read(`a${name}`), read(`a.org/${path}`), read({ name: 'a.org', path })])
          if (typeof domains !== 'string')
            expect(`${domains?.[0]?.name}${domains?.[0]?.path ?? ''}`).toMatch(/^(\*\.)?[\w./~-]+$/);
      }),
      { numRuns: 500 },
    );
  });
});
