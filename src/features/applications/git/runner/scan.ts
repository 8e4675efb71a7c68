import { basename, dirname, matchesGlob } from 'node:path';
import { COMPOSE_FILE_NAMES } from '#model/compose-file-names.ts';
import { loadProjectTools } from '#features/applications/compose/client.ts';
import { mayPass } from '../errors.ts';
import { type FoundStack, fitted, GIT_LIMITS } from '../model.ts';
import { Checkout } from './checkout.ts';
import { clientOf, GitProject } from './project.ts';
import type { Answers, KnownStack, Requests } from './protocol.ts';

const { findProjectName } = await loadProjectTools();

const matches = (path: string, patterns: readonly string[]): boolean =>
  patterns.some((pattern) => path === pattern || matchesGlob(path, pattern));

/** Without patterns, the repository is one stack if it has a Compose file at its top, and otherwise each folder at its top is one. */
function findFolders(checkout: Checkout, given: readonly string[]): { folders: string[]; warnings: string[] } {
  const withFile = checkout.entries.flatMap(({ path }) =>
    COMPOSE_FILE_NAMES.some((name) => name === basename(path)) ? checkout.nameOf(dirname(path)) : [],
  );
  const patterns = given.length > 0 ? given : withFile.includes('.') ? ['.'] : ['*'];
  const folders = [...new Set(withFile)].filter((path) => matches(path, patterns)).sort();
  const unread = checkout.entries.flatMap(({ path, mode }) =>
    mode === '160000' && matches(checkout.nameOf(path), patterns)
      ? `${checkout.nameOf(path)} is a submodule, which is not fetched`
      : [],
  );
  const example = withFile[0] === undefined ? '' : `, but ${withFile[0]} has one`;
  const none =
    folders.length === 0 ? [`no folder that matches ${patterns.join(' or ')} has a Compose file${example}`] : [];
  return { folders, warnings: [...none, ...unread] };
}

/** A folder whose files have mistakes keeps the name that it had, so that its stack does not count as missing. */
async function nameOf(checkout: Checkout, path: string, known: readonly KnownStack[]): Promise<string> {
  const project = new GitProject(checkout, { stack: '', path, fromGit: [] });
  const byFolder = basename(project.directory)
    .toLowerCase()
    .replace(/[^a-z0-9_-]|^[_-]+/g, '');
  return await checkout
    .decrypting(() => findProjectName(project.options()))
    .catch(() => known.find((one) => one.path === path)?.stack ?? byFolder);
}

/** Finds the stacks of a commit, each with the digest of its inputs. */
export async function scan({ source, patterns, known }: Requests['scan']): Promise<Answers['scan']> {
  const [checkout, client] = [await Checkout.create(source), clientOf(source)];
  const { folders, warnings } = findFolders(checkout, patterns);
  const isKnown = (path: string): number => Number(known.some((one) => one.path === path));
  const stacks: FoundStack[] = [];
  // A stack keeps its folder if a commit adds another with the same name.
  for (const path of folders.sort((a, b) => isKnown(b) - isKnown(a))) {
    const stack = await nameOf(checkout, path, known);
    const problem =
      (stacks.length >= GIT_LIMITS.stacks && `a repository may have ${GIT_LIMITS.stacks} stacks`) ||
      (Buffer.byteLength(path) > GIT_LIMITS.pathLength && `its path is longer than ${GIT_LIMITS.pathLength} bytes`) ||
      (!/^[a-z0-9][a-z0-9_-]{0,62}$/.test(stack) && 'its Compose file needs a name:') ||
      (stacks.some((one) => one.stack === stack) && `another folder is the stack ${stack}; give it another name:`);
    if (problem) {
      warnings.push(`${path} is ignored, since ${problem}`);
      continue;
    }
    const earlier = known.find((one) => one.stack === stack);
    const project = await GitProject.open(client, checkout, { fromGit: [], ...earlier, stack, path });
    // The comparison reports a mistake. The digest then covers the files that were read up to it.
    await project.load(client).catch((error: unknown) => (mayPass(error) ? Promise.reject(error) : undefined));
    stacks.push({ stack, path, digest: project.digest() });
  }
  return { stacks, warnings: warnings.slice(0, GIT_LIMITS.questions).map((text) => fitted(text.slice(0, 512))) };
}
