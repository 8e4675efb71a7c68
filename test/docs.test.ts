import { existsSync, globSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, it } from 'vitest';
import { referencePages } from '../config/tooling/reference-pages.ts';
import { checkTools } from '#features/cluster/local-install/service.ts';
import { chapters, GUIDE, isAsShown, stepsOf } from './fixtures/guide-page.ts';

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

const anchorOf = (title: string): string =>
  title
    .toLowerCase()
    .replaceAll(/[^\w -]/g, '')
    .replaceAll(' ', '-');

const anchorsOf = (page: string): string[] =>
  [...withoutCodeBlocks(page).matchAll(/^#+ (.+)$/gm)].map(([, title = '']) => anchorOf(title));

const SOURCE_FILE = /^[\w.*/-]+\.(tsx?|[mc]js|md)$/;
const REPOSITORY_PATH = /^(\.\.|src|test|config|docs)\/[\w.*/-]*$/;
const withAncestors = (dir: string): string[] => (dir === '.' ? [dir] : [dir, ...withAncestors(dirname(dir))]);

/** A README may name files in or below its folder, beside its tests, and by a path from any folder above it or from src. */
function missingFiles(readme: string, text: string): string[] {
  const dir = dirname(readme);
  const bases = [...withAncestors(dir), 'src', dir.replace(/^src/, 'test'), ...(dir === '.' ? [] : [`${dir}/**`])];
  return [...text.matchAll(/`([^`\n]+)`/g)]
    .map(([, name = '']) => name)
    .filter((name) => SOURCE_FILE.test(name) || REPOSITORY_PATH.test(name))
    .filter((name) => !bases.some((base) => globSync(join(base, name)).length > 0));
}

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

it('the files that READMEs name exist', () => {
  const readmes = pages.filter((page) => /(README|CONTRIBUTING)\.md$/.test(page));
  expect(readmes).toContain('src/boot/README.md');
  const missing = readmes.flatMap((page) =>
    missingFiles(page, withoutCodeBlocks(page)).map((name) => ({ page, name })),
  );
  expect(missing).toEqual([]);
});

it('notices a file that is gone or belongs to another folder, and a dead link or anchor', () => {
  const readme = 'src/chaos/scenario/README.md';
  const present = ['runner.ts', 'hosts/host-lab.ts', 'schema.test.ts', 'model/wire.ts', '../sim', 'test/tidy.test.ts'];
  const absent = ['gone.ts', 'wire.ts', 'hosts/runner.ts', '../gone', 'src/gone/'];
  const text = [...present, ...absent].map((name) => `\`${name}\``).join(', ');
  expect(missingFiles(readme, text)).toEqual(absent);
  const links = ['runner.ts', '#lab-hosts', 'gone.ts', '#gone'];
  expect(links.filter((link) => !resolves(readme, link))).toEqual(['gone.ts', '#gone']);
});

it('the README links to the index, and the index to every page of the manual', () => {
  const index = 'docs/README.md';
  expect(linksOf('README.md')).toContain(index);
  const linked = [index, ...linksOf(index).map((link) => join('docs', link))];
  expect(globSync('docs/*.md').filter((page) => !linked.includes(page))).toEqual([]);
});

/** What the messages and example files of released versions name. Their readers may have a newer manual, so the list only grows. */
const NAMED_BY_RELEASES = [
  'from-fog05.md',
  'from-orchestrator.md',
  'from-restfulswarm.md',
  'network.md',
  'upgrades.md#a-machine-restored-from-a-snapshot',
];

it('the pages and sections that released messages name exist', () => {
  expect(NAMED_BY_RELEASES.filter((link) => !resolves('docs/README.md', link))).toEqual([]);
});

it('the pages and sections that messages, comments and examples name exist', () => {
  const files = globSync(['{config,examples,scenarios,src}/**/*.{ts,tsx,mjs,sh,yaml}', '.ci/run']);
  // The second form is: "Title" in docs/page.md. A page of another repository follows its address and a comma.
  const mention = /(?:"([^"\n]+)" in )?(?<!github\.com\S+, )docs\/([\w-]+\.md(?:#[\w-]+)?)/g;
  const named = files.flatMap((file) =>
    [...readFileSync(file, 'utf8').matchAll(mention)].map(([, title, page = '']) => ({
      file,
      link: title === undefined ? page : `${page}#${anchorOf(title)}`,
    })),
  );
  expect(named.map(({ link }) => link)).toContain('upgrades.md#a-machine-restored-from-a-snapshot');
  expect(named.filter(({ link }) => !resolves('docs/README.md', link))).toEqual([]);
});

it('the README fits a terminal of 80 columns', () => {
  const lines = readFileSync('README.md', 'utf8').split('\n');
  expect(lines.filter((line) => line.length > 80)).toEqual([]);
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

it.each(['docs/install.md', 'docs/network.md'])('%s installs the packages that doctor asks for', (page) => {
  const text = readFileSync(page, 'utf8').replaceAll('\\\n', '');
  const installed = /^apt-get install (.+)$/m.exec(text)?.[1]?.split(' ');
  const asked = checkTools('/nonexistent').map(({ remedy }) => remedy?.split(' ').at(-1));
  expect(asked).toContain('nftables');
  expect(asked.filter((name) => !installed?.includes(name ?? ''))).toEqual([]);
});

it('the README and the index link to the guide, and it lists every chapter', () => {
  expect(linksOf('README.md')).toContain(GUIDE);
  expect(linksOf('docs/README.md').map((link) => join('docs', link))).toContain(GUIDE);
  expect([GUIDE, ...chapters()].sort()).toEqual(['docs/getting-started.md', ...globSync('docs/guide/*.md')].sort());
});

it('the guide has at most 15,000 words', () => {
  const words = [GUIDE, ...chapters()].flatMap((page) => readFileSync(page, 'utf8').trim().split(/\s+/));
  expect(words.length).toBeLessThanOrEqual(15_000);
});

it('the tutorial shows the files of its example', () => {
  const files = stepsOf(readFileSync('docs/getting-started.md', 'utf8')).filter((step) => step.kind === 'file');
  expect(files).toHaveLength(2);
  for (const { name, text } of files) expect(text).toBe(readFileSync(join('examples/notes', name), 'utf8'));
});

it("the guide's test names a command that it cannot run, and notices other output", () => {
  expect(() => stepsOf('```sh\ntask-org ps\n```')).toThrow('task-org ps');
  expect(() => stepsOf('```console\nattic# ls\nshed# task-org ps\n```')).toThrow('shed# task-org ps');
  const shown = '...\n0 of 1 after 2.0 s\n';
  expect(isAsShown('first\n0 of 1  after 13 s\n', shown)).toBe(true);
  expect(['', '1 of 1 after 2.0 s', '0 of 1 after 2.0 s\nmore'].filter((one) => isAsShown(one, shown))).toEqual([]);
  const rows = ['db attic up', 'db cellar up', 'db attic up\nmore'];
  expect(rows.filter((one) => isAsShown(one, 'db  attic  ...'))).toEqual(['db attic up']);
});

it("each release's section of the changelog fits on two screens", () => {
  const sections = readFileSync('CHANGELOG.md', 'utf8').split(/^## /m).slice(1);
  expect(sections.length).toBeGreaterThan(0);
  for (const lines of sections.map((section) => section.trim().split('\n'))) {
    expect(lines.length, lines[0]).toBeLessThanOrEqual(50);
    expect(lines.filter((line) => line.length > 150)).toEqual([]);
  }
});
