import { isOperatingSystemPath, isWithin } from './host-access.ts';
import { isDataPath, isPerMachine, localDataPaths, outermost, usesPath } from './host-paths.ts';
import type { TaskSpec } from './task-spec.ts';

// Which host paths `compose up --import-binds` turns into volumes.

export const isMachinePath = (path: string): boolean => !isDataPath(path) || isOperatingSystemPath(path);

export interface ImportCandidate {
  readonly path: string;
  /** Why it stays a host path. */
  readonly obstacle?: string;
}

/** The written paths of a stack. One inside another bind is imported as part of it, or that bind would show outdated files. */
export function importCandidates(specs: readonly TaskSpec[]): ImportCandidate[] {
  const written = specs.flatMap(localDataPaths);
  const sources = specs
    .filter((spec) => !isPerMachine(spec))
    .flatMap(({ binds = [] }) => binds.flatMap(({ source, shared }) => (shared ? [] : source)))
    .filter((source) => isDataPath(source) && written.some((path) => isWithin(path, source)));
  return outermost(sources).map((path) => {
    const obstacle = obstacleTo(path, specs);
    return obstacle === undefined ? { path } : { path, obstacle };
  });
}

function obstacleTo(path: string, specs: readonly TaskSpec[]): string | undefined {
  if (isOperatingSystemPath(path)) return 'it belongs to the machine';
  if (specs.some(({ binds = [] }) => binds.some(({ source, pinned }) => pinned && isWithin(source, path))))
    return 'it is pinned, or a path in it is';
  const perMachine = specs.find((spec) => isPerMachine(spec) && usesPath(spec, path));
  if (perMachine !== undefined) return `${perMachine.service ?? perMachine.name} uses it on each of its machines`;
  const propagates = specs.some(({ binds = [] }) =>
    binds.some(({ source, propagation = 'private' }) => isWithin(source, path) && !propagation.endsWith('private')),
  );
  return propagates ? 'it propagates mounts' : undefined;
}
