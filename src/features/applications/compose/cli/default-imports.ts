import { existsSync, statSync } from 'node:fs';
import { dirname, relative } from 'node:path';
import { liveMounts, readMounts } from '#adapters/host/mounts.ts';
import type { ApiClient } from '#client/api-client.ts';
import { isRoot } from '#client/local-peer.ts';
import { importCandidates, isMachinePath } from '#model/bind-imports.ts';
import { bindGrants, isWithin, missingGrants } from '#model/host-access.ts';
import { overlaps, usesPath } from '#model/host-paths.ts';
import { asksForBackup } from '#model/task-document-words.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { mayHangAt, readAllowLists } from '#features/applications/host-access/client.ts';
import { realDirectory } from '#features/data/live-folders/client.ts';
import { ignoreUnavailable } from '#features/data/project-volumes/client.ts';
import type { Project } from '../loader/load-project.ts';
import { choiceFor } from '../translate/adoption.ts';

// `up` replicates a written folder with an absolute path as `adopt` does, unless the owner has allowed it as a path of the machines.

const SYSTEM_DIRECTORY = /^\/(etc|usr|var\/(spool|log|lib\/(dpkg|systemd)))(\/|$)/;

/**
 * Whether a container that wrote to this real path could take over the machine or an account, as with `/etc/cron.d` or `~/.ssh`. A
 * Compose file gets that only with a grant. The project's own folder never counts.
 */
export function isSystemPlace(path: string, projectDirectory: string): boolean {
  if (isWithin(path, projectDirectory)) return false;
  const names = relative(projectDirectory, path).split('/');
  const isHidden = names.some((name) => name.startsWith('.') && name !== '..');
  return isHidden || isMachinePath(path) || SYSTEM_DIRECTORY.test(path) || /^\/(root|home\/[^/]+)(\/bin)?$/.test(path);
}

const diskOf = (path: string): number => (existsSync(path) ? statSync(path).dev : diskOf(dirname(path)));

/** A folder on another disk was put there for its size, and its volume would fill the disk of the data directory. */
function isOrdinaryFolder(real: string, dataDir: string): boolean {
  if (mayHangAt(real) || [dataDir, ...liveMounts()].some((one) => overlaps(one, real))) return false;
  if (readMounts().some(({ point }) => point !== real && isWithin(point, real))) return false;
  return statSync(real, { throwIfNoEntry: false })?.isDirectory() !== false && diskOf(real) === diskOf(dataDir);
}

/** `specs` are those of the whole project, with these paths as binds. */
export async function pathsToImportByDefault(
  client: ApiClient,
  project: Project,
  specs: readonly TaskSpec[],
  selected: readonly string[],
): Promise<string[]> {
  function mayMove({ service = '', constraints }: TaskSpec): boolean {
    const backup = project.services.get(service)?.['x-task-org']?.backup ?? project.model['x-task-org']?.backup;
    return selected.includes(service) && constraints.length === 0 && (backup == null || asksForBackup(backup));
  }
  const written = importCandidates(specs).flatMap(({ path, obstacle }) => {
    const isChosen = choiceFor(project, path) !== undefined || project.relativePaths.has(path);
    return obstacle || isChosen || !specs.filter((spec) => usesPath(spec, path)).every(mayMove) ? [] : path;
  });
  if (written.length === 0 || !client.isLocal || !isRoot()) return [];
  const lists = await readAllowLists(client).catch(ignoreUnavailable);
  const peer = lists && (await client.get<{ dataDir: string }>('/v1/moves/peer'));
  if (lists === undefined || peer === undefined || statSync(peer.dataDir).uid !== 0) return [];
  const allowed = lists
    .flatMap(({ entries }) => entries)
    .flatMap(({ entry, stack = project.name, task }) => (stack === project.name && task === undefined ? entry : []));
  const directory = await realDirectory(project.directory);
  const paths: string[] = [];
  for (const path of written.filter((source) => missingGrants(bindGrants({ source }), allowed).length > 0)) {
    const real = await realDirectory(path);
    if (!isSystemPlace(real, directory) && isOrdinaryFolder(real, peer.dataDir)) paths.push(path);
  }
  return paths;
}
