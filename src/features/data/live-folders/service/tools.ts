import { posix } from 'node:path';
import { fileURLToPath } from 'node:url';
import type Docker from 'dockerode';
import { ignoreEngineError } from '#adapters/docker/engine-api.ts';
import { LIVE_FOLDER_TYPE, type MountEntry, readMounts } from '#adapters/host/mounts.ts';
import { runProgram } from '#adapters/process/run-program.ts';
import { isWithin } from '#model/host-access.ts';
import { resolveLocalLinks } from '#features/applications/host-access/client.ts';
import { askLocalEngine } from '#features/data/project-volumes/client.ts';
import type { Attachment, ToolRequest, ToolResult } from '../model.ts';

// The work that needs another mount namespace than the agent's: on originals, and in containers.

export const TOOLS = new URL(
  import.meta.url.endsWith('.ts') ? '../fuse/tools-main.ts' : './folder-tools.js',
  import.meta.url,
);

export const runTool = async (request: ToolRequest): Promise<ToolResult> =>
  JSON.parse(await runProgram([process.execPath, fileURLToPath(TOOLS)], { cwd: '/', input: JSON.stringify(request) }));

type Bind = Pick<Docker.ContainerInfo['Mounts'][number], 'Source' | 'Destination' | 'RW' | 'Propagation'>;

/** Returns the places at which a container with these binds would see the folder or a part of it, had it started after the mount. */
export function placesOf(
  directory: string,
  binds: readonly Bind[],
): Pick<Attachment, 'source' | 'target' | 'readOnly'>[] {
  return binds.flatMap(({ Source, Destination, RW, Propagation }) => {
    // The kernel passes new mounts on to such a bind, and an unmount in a shared one would reach the machine.
    if (/shared|slave/.test(Propagation) && Source !== directory && isWithin(directory, Source)) return [];
    if (isWithin(Source, directory)) return { source: Source, target: Destination, readOnly: !RW };
    if (!Source || !isWithin(directory, Source)) return [];
    const target = posix.join(Destination, posix.relative(Source, directory));
    const isCovered = binds.some(
      (other) => other.Destination.length > Destination.length && isWithin(target, other.Destination),
    );
    return isCovered ? [] : { source: directory, target, readOnly: !RW };
  });
}

interface Known {
  readonly binds: readonly Bind[];
  /** What was mounted in it. A target behind a symbolic link has another name in the mount table, and would be mounted again. */
  readonly attached: Set<string>;
}
/** By container id. */
const knownContainers = new Map<string, Known>();

async function knownOf({ Id, Mounts }: Docker.ContainerInfo): Promise<Known> {
  const resolve = async (one: Bind): Promise<Bind> => ({
    ...one,
    Source: one.Source && (await resolveLocalLinks(one.Source)),
  });
  const known = knownContainers.get(Id) ?? { binds: await Promise.all(Mounts.map(resolve)), attached: new Set() };
  knownContainers.set(Id, known);
  return known;
}

const liveMountAt = (mounts: readonly MountEntry[], point: string): MountEntry | undefined =>
  mounts.findLast((one) => one.point === point && one.type === LIVE_FOLDER_TYPE);

/**
 * Makes running containers see these directories as the machine does now, mounted or not. Before version 25, Docker leaves the mounts
 * below a read-only bind writable, which is corrected too. Returns a message for each failure.
 */
export async function updateContainers(directories: readonly string[]): Promise<string[]> {
  const own = readMounts();
  const attachments: Attachment[] = [];
  const onAttached: (() => void)[] = [];
  await askLocalEngine(async (docker) => {
    const running = await docker.listContainers();
    for (const id of knownContainers.keys()) if (!running.some(({ Id }) => Id === id)) knownContainers.delete(id);
    for (const container of running) {
      const { Id, Names } = container;
      const { binds, attached } = await knownOf(container);
      const places = directories.flatMap((directory) =>
        placesOf(directory, binds).map((place) => ({ ...place, directory })),
      );
      const pid = places.length > 0 && (await docker.getContainer(Id).inspect().catch(ignoreEngineError))?.State.Pid;
      if (!pid) continue;
      const theirs = readMounts(`/proc/${pid}/mountinfo`);
      for (const { directory, source, ...place } of theirs.length > 0 ? places : []) {
        const wanted = liveMountAt(own, directory);
        const present = liveMountAt(theirs, place.target);
        const isTooOpen = place.readOnly && present !== undefined && !present.options.includes('ro');
        const key = `${pid} ${wanted?.id} ${wanted?.device} ${place.target}`;
        if ((present?.device === wanted?.device && !isTooOpen) || (present === undefined && attached.has(key)))
          continue;
        attachments.push({ ...place, pid, container: Names[0]?.slice(1) ?? Id, ...(wanted && source && { source }) });
        onAttached.push(() => (wanted === undefined ? attached.clear() : attached.add(key)));
      }
    }
  });
  if (attachments.length === 0) return [];
  const { errors, failed = [] } = await runTool({ kind: 'attach', attachments });
  for (const [i, record] of onAttached.entries()) if (!failed.includes(i)) record();
  return errors;
}
