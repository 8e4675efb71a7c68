import { dirname } from 'node:path';
import type { KnownStack, OtherStacks } from './protocol.ts';

// Gives each path a stack's name, also if several paths declare the same one, as with a folder for each host.

export interface Candidate {
  readonly path: string;
  /** From `name:`, the folder or the file. */
  readonly declared: string;
  readonly isFile: boolean;
}

interface Naming extends OtherStacks {
  readonly repository: string;
  readonly known: readonly KnownStack[];
}

export const normalizeName = (text: string): string => text.toLowerCase().replace(/[^a-z0-9_-]|^[_-]+/g, '');

/** For `hosts/nas/plex`: nas-plex, hosts-nas-plex, and then the same with the repository's name. */
function qualifiedNames({ path, declared }: Candidate, repository: string): string[] {
  const parts = [repository, ...path.replace(/\.ya?ml$/, '').split('/')].map(normalizeName).filter(Boolean);
  if (parts.length > 1 && parts.at(-1) === declared) parts.pop();
  return parts.map((_, i) => [...parts.slice(-1 - i), declared].join('-').slice(0, 63));
}

/** The candidate from whose files a stack was deployed, in whichever clone. */
function originOf(source: string, candidates: readonly Candidate[]): Candidate | undefined {
  const [file = ''] = source.split(',');
  return candidates
    .filter(({ path }) => file.endsWith(`/${path}`) || dirname(file).endsWith(`/${path}`))
    .sort((a, b) => b.path.length - a.path.length)[0];
}

/** Maps paths to names. Each step only names what the steps before it have left, so a stack never moves to another host's folder. */
export function assignNames(candidates: readonly Candidate[], naming: Naming): Map<string, string> {
  const { repository, known, foreign, deployed } = naming;
  const names = new Map<string, string>();
  function assign({ path }: Candidate, name: string): void {
    if (!names.has(path) && ![...foreign, ...names.values()].includes(name)) names.set(path, name);
  }
  const earlier = ({ path, declared }: Candidate): KnownStack | undefined =>
    known.find((one) => one.path === path && (one.sharedName ?? one.stack) === declared);
  const isAmbiguous = (one: Candidate): boolean =>
    one.isFile ||
    foreign.includes(one.declared) ||
    candidates.some((other) => other !== one && other.declared === one.declared);

  // A linked stack keeps its path.
  for (const one of candidates) {
    const link = earlier(one);
    if (link !== undefined && link.fromGit.length > 0) assign(one, link.stack);
  }
  // A stack that was started with -p is recognized by the path of its files.
  for (const { name, source } of deployed) {
    const one = originOf(source, candidates);
    if (one !== undefined && isAmbiguous(one)) assign(one, name);
  }
  // A path that git has yet to deploy must not get the name of another path's stack, even if that path is gone.
  for (const one of candidates) {
    const link = earlier(one);
    const isNameFree = !known.some(({ stack }) => stack === one.declared);
    if (link !== undefined && !isNameFree) assign(one, link.stack);
  }
  for (const one of candidates) assign(one, one.declared);
  for (const one of candidates) for (const name of qualifiedNames(one, repository)) assign(one, name);
  return names;
}
