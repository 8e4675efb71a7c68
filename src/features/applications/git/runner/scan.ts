import { readFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { COMPOSE_FILE_NAMES } from '#model/compose-file-names.ts';
import { decodeText } from '#model/plain-text.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { mayPass } from '../errors.ts';
import { type FoundStack, fitted, GIT_LIMITS } from '../model.ts';
import { finds, isFilePattern, matches } from '../patterns.ts';
import { Checkout, type Entry } from './checkout.ts';
import { clientOf, GitProject } from './project.ts';
import type { Answers, KnownStack, Requests } from './protocol.ts';
import { assignNames, type Candidate, normalizeName } from './stack-names.ts';

const { findProjectName } = await loadProjectTools();

const hasUsualName = (path: string): boolean => COMPOSE_FILE_NAMES.some((name) => name === basename(path));

/** Other YAML files, such as an application's configuration or an override, are no stacks. Links are not followed here. */
const looksLikeStack = ({ path, mode }: Entry): boolean =>
  /(?<!\.override)\.ya?ml$/.test(path) &&
  mode.startsWith('100') &&
  /^(services|include|\s*\{?\s*"(services|include)")\s*:/m.test(decodeText(readFileSync(path)));

/** Names the pattern that would find the most stacks. Files count only if no folder has a Compose file of the usual name. */
function adviceFor(checkout: Checkout, folders: readonly string[]): string {
  const isFile = folders.length === 0;
  const paths = isFile ? checkout.entries.filter(looksLikeStack).map(({ path }) => checkout.nameOf(path)) : folders;
  const patternOf = (path: string): string =>
    path === '.' ? path : join(dirname(path), isFile ? basename(path).replace(/.*\./, '*.') : '*');
  const [most] = [...Map.groupBy(new Set(paths), patternOf)].sort(([, a], [, b]) => b.length - a.length);
  if (most === undefined) return ', and neither has any other';
  const [pattern, [path]] = most;
  return `, but ${path} ${isFile ? 'is' : 'has'} one, which --path '${pattern}' would find`;
}

/** Without patterns, the repository is one stack if it has a Compose file at its top, and otherwise each folder at its top is one. */
function findPaths(checkout: Checkout, given: readonly string[], known: readonly KnownStack[]) {
  const withFile = checkout.entries.flatMap(({ path }) => (hasUsualName(path) ? checkout.nameOf(dirname(path)) : []));
  const patterns = given.length > 0 ? given : withFile.includes('.') ? ['.'] : ['*'];
  const folders = [...new Set(withFile)].filter((path) => patterns.some((pattern) => finds(pattern, path)));
  const files = checkout.entries.flatMap((entry) => {
    const path = checkout.nameOf(entry.path);
    const isMatched = !hasUsualName(path) && patterns.some((one) => isFilePattern(one) && matches(path, one));
    return isMatched && (known.some((one) => one.path === path) || looksLikeStack(entry)) ? path : [];
  });
  const paths = [...folders, ...files].sort();
  const unread = checkout.entries.flatMap(({ path, mode }) =>
    mode === '160000' && patterns.some((pattern) => matches(checkout.nameOf(path), pattern))
      ? `${checkout.nameOf(path)} is a submodule, which is not fetched`
      : [],
  );
  const others = withFile.filter((path) => !paths.includes(path));
  const none = patterns
    .filter((pattern) => !paths.some((path) => finds(pattern, path)))
    .map((pattern) => {
      const problem = isFilePattern(pattern)
        ? `no file that matches ${pattern} is a Compose file`
        : `no folder that matches ${pattern} has a Compose file`;
      return paths.length > 0 ? problem : problem + adviceFor(checkout, others);
    });
  return { paths, warnings: [...none, ...unread] };
}

/** A path whose files have mistakes keeps the name that it had, so that its stack does not count as missing. */
async function candidateAt(checkout: Checkout, path: string, known: readonly KnownStack[]): Promise<Candidate> {
  const project = new GitProject(checkout, { stack: '', path, fromGit: [] });
  const isFile = project.file !== undefined;
  const stem = basename(path).replace(/^(docker-)?compose[._-]|([._-](docker-)?compose)?\.ya?ml$/g, '');
  // The loader names a project after its directory, and a file's stack is named after the file.
  const directory = isFile ? join(project.directory, stem) : project.directory;
  const earlier = known.find((one) => one.path === path);
  const declared = await checkout
    .decrypting(() => findProjectName({ ...project.options(), ...(isFile && { directory, envFiles: [] }) }))
    .catch(() => earlier?.sharedName ?? earlier?.stack ?? normalizeName(basename(directory)));
  return { path, declared, isFile };
}

const isName = (name: string): boolean => /^[a-z0-9][a-z0-9_-]{0,62}$/.test(name);

/** Finds the stacks of a commit, each with the digest of its inputs. */
export async function scan({ source, patterns, known, cluster }: Requests['scan']): Promise<Answers['scan']> {
  const [checkout, client] = [await Checkout.create(source), clientOf(source)];
  const { paths, warnings } = findPaths(checkout, patterns, known);
  const isKnown = (path: string): number => Number(known.some((one) => one.path === path));
  const candidates: Candidate[] = [];
  // Known stacks come first, so that the limit never drops one.
  for (const path of paths.sort((a, b) => isKnown(b) - isKnown(a))) {
    const candidate = candidates.length < GIT_LIMITS.stacks && (await candidateAt(checkout, path, known));
    const problem =
      (!candidate && `a repository may have ${GIT_LIMITS.stacks} stacks`) ||
      (Buffer.byteLength(path) > GIT_LIMITS.pathLength && `its path is longer than ${GIT_LIMITS.pathLength} bytes`) ||
      (candidate && !isName(candidate.declared) && 'its Compose file needs a name:');
    if (problem) warnings.push(`${path} is ignored, since ${problem}`);
    else if (candidate) candidates.push(candidate);
  }
  const names = assignNames(candidates, {
    repository: basename(checkout.root),
    known,
    ...cluster,
  });
  const stacks: FoundStack[] = [];
  for (const { path, declared } of candidates) {
    const stack = names.get(path);
    if (stack === undefined) {
      warnings.push(`${path} is ignored, since another folder is the stack ${declared}; give it another name:`);
      continue;
    }
    const earlier = known.find((one) => one.stack === stack);
    const project = await GitProject.open(client, checkout, { fromGit: [], ...earlier, stack, path });
    // The comparison reports a mistake. The digest then covers the files that were read up to it.
    await project.load(client).catch((error: unknown) => (mayPass(error) ? Promise.reject(error) : undefined));
    stacks.push({ stack, path, digest: project.digest(), ...(stack !== declared && { sharedName: declared }) });
  }
  return { stacks, warnings: warnings.slice(0, GIT_LIMITS.questions).map((text) => fitted(text.slice(0, 512))) };
}
