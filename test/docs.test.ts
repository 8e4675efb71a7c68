import { existsSync, globSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, it } from 'vitest';
import { referencePages } from '../config/tooling/reference-pages.ts';
import { checkTools } from '../src/features/install/service.ts';

const pages = globSync(['*.md', '{config,docs,examples,scenarios,src,test}/**/*.md']);
const withoutCodeBlocks = (page: string): string => readFileSync(page, 'utf8').replaceAll(/```.*?```/gs, '');

const linksOf = (page: string): string[] =>
  [
    ...withoutCodeBlocks(page)
      .replaceAll(/`[^`\n]*`/g, '')
      .matchAll(/\]\(([^)\s]+)\)/g),
  ]
    .map(([, link = '']) => link)
    .filter((link) => !/^[a-z]+:/.test(link));

const anchorsOf = (page: string): string[] =>
  [...withoutCodeBlocks(page).matchAll(/^#+ (.+)$/gm)].map(([, title = '']) =>
    title
      .toLowerCase()
      .replaceAll(/[^\w -]/g, '')
      .replaceAll(' ', '-'),
  );

function resolves(page: string, link: string): boolean {
  const [path, anchor] = link.split('#');
  const target = path ? join(dirname(page), path) : page;
  return existsSync(target) && (anchor === undefined || anchorsOf(target).includes(anchor));
}

it.each(Object.entries(await referencePages()))('%s matches its source', (path, text) => {
  expect(readFileSync(path, 'utf8'), 'run: npm run docs').toBe(text);
});

it('relative links and their anchors resolve', () => {
  const links = pages.flatMap((page) => linksOf(page).map((link) => ({ page, link })));
  expect(links.length).toBeGreaterThan(0);
  expect(links.filter(({ page, link }) => !resolves(page, link))).toEqual([]);
});

it('the README links to every page of the manual', () => {
  const linked = linksOf('README.md');
  expect(globSync('docs/*.md').filter((page) => !linked.includes(page))).toEqual([]);
});

it('the pages for users link only to files that the package ships', () => {
  const { files } = JSON.parse(readFileSync('package.json', 'utf8')) as { files: string[] };
  const isShipped = (path: string): boolean => files.includes(path.split('/')[0] ?? '');
  const forDevelopers = ['CONTRIBUTING.md', 'docs/architecture.md', 'docs/testing.md'];
  const links = pages
    .filter((page) => isShipped(page) && !forDevelopers.includes(page))
    .flatMap((page) => linksOf(page).map((link) => ({ page, target: join(dirname(page), link.split('#')[0] ?? '') })));
  expect(links.length).toBeGreaterThan(0);
  expect(links.filter(({ page, target }) => target !== dirname(page) && !isShipped(target))).toEqual([]);
});

it.each(['README.md', 'docs/network.md'])('%s installs the packages that doctor asks for', (page) => {
  const installed = /^apt-get install (.+)$/m.exec(readFileSync(page, 'utf8'))?.[1]?.split(' ');
  const asked = checkTools('/nonexistent').map(({ remedy }) => remedy?.split(' ').at(-1));
  expect(asked).toContain('nftables');
  // Only `task-org code` uses bubblewrap.
  expect(asked.filter((name) => name !== 'bubblewrap' && !installed?.includes(name ?? ''))).toEqual([]);
});
