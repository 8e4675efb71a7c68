// Which test files concern a change. Most slow tests run the built programs, so their imports alone cannot tell.
import { execFileSync } from 'node:child_process';
import { importedFile } from './imported-file.mjs';

export interface Checkout {
  readonly tests: readonly string[];
  /** The text of a file, or undefined if there is none. */
  read(file: string): string | undefined;
  /** The files of each earlier commit. */
  readonly commits: readonly (readonly string[])[];
}

export interface Selection {
  /** Each chosen test file, with the first reason for it. */
  readonly reasons: ReadonlyMap<string, string>;
  /** Changed files for which no rule found a test. */
  readonly unmatched: readonly string[];
}

/** These read the whole tree. */
const ALWAYS = ['test/docs.test.ts', 'test/tidy.test.ts'];
/** A larger commit is a renaming or a reformatting, and says nothing about which files belong together. */
const MAX_COMMIT_FILES = 25;

const isSlow = (file: string): boolean => /^test\/(e2e|soak)\//.test(file);
const isProduct = (file: string): boolean => file.startsWith('src/') && !file.startsWith('src/chaos/');

/** The paths that a file imports or quotes, relative to itself or to the checkout. An import of types changes no run. */
function pathsIn(file: string, text: string): string[] {
  const code = text.replaceAll(/^(import|export) type [^;]* from '[^']+';/gm, '');
  const quoted = code.matchAll(/['"`]((?:\.\.?|#\w+|src|test|config|docs|examples|scenarios)\/[\w./-]*)/g);
  return [...quoted].flatMap(([, path = '']) => {
    const target = (/^[.#]/.test(path) ? importedFile(file, path) : path).replace(/\/$/, '');
    // Only a directory of data counts: one of code would match most changes.
    return /\.\w+$|^(examples\/|scenarios|test\/.+\/)/.test(target) ? target : [];
  });
}

/** For each test, the paths that it uses through test code. The product's own imports are not followed: they reach nearly everything. */
function pathsOfTests({ tests, read }: Checkout): Map<string, Set<string>> {
  const known = new Map<string, string[]>();
  const direct = (file: string): string[] => {
    const isFollowed = !isProduct(file) && /\.(tsx?|mjs)$/.test(file);
    const paths = known.get(file) ?? (isFollowed ? pathsIn(file, read(file) ?? '') : []);
    known.set(file, paths);
    return paths;
  };
  return new Map(
    tests.map((test) => {
      const paths = new Set([test]);
      for (const path of paths) for (const next of direct(path)) paths.add(next);
      return [test, paths];
    }),
  );
}

/** `features/data/backup` for a file below `src/features/data/backup`, and `model` for one directly in `src/model`. */
const componentOf = (file: string): string | undefined => /^src\/((?:features\/)?[^/]+(?:\/[^/]+)?)\//.exec(file)?.[1];

/** Between hyphens and in the singular, so that `live-folders` is found in `live-folder-faults`, but `logs` not in `catalog`. */
const wordsOf = (name: string): string => `-${name.replaceAll(/\W/g, '-')}-`.replaceAll('s-', '-');

function isNamedAfter(test: string, component: string): boolean {
  const slowName = /^test\/(?:e2e|simulations|soak)\/(.+)\.test\.ts$/.exec(test)?.[1];
  if (slowName !== undefined) return wordsOf(slowName).includes(wordsOf(component.replace(/.*\//, '')));
  return test.startsWith(`test/${component}/`) || test === `test/${component}.test.ts`;
}

export function selectTests(changed: readonly string[], checkout: Checkout): Selection {
  const pathsOf = pathsOfTests(checkout);
  const commits = checkout.commits.filter((files) => files.length <= MAX_COMMIT_FILES);
  const reasons = new Map<string, string>();
  const unmatched: string[] = [];
  for (const file of changed) {
    const component = componentOf(file);
    const isCode = file.startsWith('src/') && !file.endsWith('.md');
    // A feature's files, new ones too, share their tests. Elsewhere a component serves too many features for that.
    const owner = component?.startsWith('features/') ? `src/${component}/` : file;
    const related = isCode ? commits.filter((files) => files.some((one) => one.startsWith(owner))) : [];
    const companions = new Set(related.flat().filter(isSlow));
    const fileAndParents = file.split('/').map((_, index, names) => names.slice(0, index + 1).join('/'));
    const reasonFor = (test: string): string | undefined => {
      if (test === file) return 'changed';
      if (fileAndParents.some((path) => pathsOf.get(test)?.has(path))) return `uses ${file}`;
      if (isCode && component !== undefined && isNamedAfter(test, component)) return `is named after src/${component}`;
      return companions.has(test) ? `was committed with ${owner}` : undefined;
    };
    const found = checkout.tests.flatMap((test) => {
      const reason = reasonFor(test);
      return reason === undefined ? [] : [[test, reason] as const];
    });
    for (const [test, reason] of found) if (!reasons.has(test) || test === file) reasons.set(test, reason);
    if (found.length === 0 && !file.endsWith('.md')) unmatched.push(file);
  }
  for (const test of changed.length > 0 ? ALWAYS : [])
    if (!reasons.has(test)) reasons.set(test, 'checks the whole tree');
  return { reasons, unmatched };
}

const git = (root: string, ...args: string[]): string =>
  execFileSync('git', args, { cwd: root, encoding: 'utf8', stdio: 'pipe', maxBuffer: 256 * 1024 ** 2 });

/** The upstream of the current branch, if it has one. */
export function upstreamOf(root: string): string | undefined {
  const branch = git(root, 'branch', '--show-current').trim();
  return (
    (branch && git(root, 'for-each-ref', '--format=%(upstream:short)', `refs/heads/${branch}`).trim()) || undefined
  );
}

/** What differs in the working tree from the commit where it left `base`, with new files and both names of a renamed one. */
export function changedFiles(root: string, base: string): string[] {
  const fork = git(root, 'merge-base', '--end-of-options', base, 'HEAD').trim();
  const tracked = git(root, 'diff', '--name-only', '--no-renames', '-z', fork, '--');
  const untracked = git(root, 'ls-files', '--others', '--exclude-standard', '-z');
  return [...new Set(`${tracked}${untracked}`.split('\0').filter(Boolean))].sort();
}

/** The files of each commit, newest first, under the names that they have in HEAD. */
export function filesOfCommits(root: string): string[][] {
  // Without -l0, Git reports the files of a very large move as deleted and added.
  const log = git(root, 'log', '--topo-order', '--name-status', '--find-renames', '-l0', '--format=%x00');
  const presentNames = new Map<string, string>();
  return log.split('\0').flatMap((commit) => {
    const lines = commit.split('\n').filter(Boolean);
    const changes = lines.map((line) => {
      const [, before = '', after = before] = line.split('\t');
      return { before, present: presentNames.get(after) ?? after };
    });
    for (const { before, present } of changes) presentNames.set(before, present);
    return changes.length > 0 ? [changes.map(({ present }) => present)] : [];
  });
}
