import { posix } from 'node:path';
import { fileURLToPath } from 'node:url';
import type Docker from 'dockerode';
import { ignoreEngineError } from '#adapters/docker/engine-api.ts';
import { LIVE_FOLDER_TYPE, readMounts } from '#adapters/host/mounts.ts';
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

type Bind = Pick<Docker.ContainerInfo['Mounts'][number], 'Source' | 'Destination' | 'RW'>;

/** Returns the places at which a container with these binds would see the folder or a part of it, had it started after the mount. */
export function placesOf(
  directory: string,
  binds: readonly Bind[],
): Pick<Attachment, 'source' | 'target' | 'readOnly'>[] {
  return binds.flatMap(({ Source, Destination, RW }) => {
    if (isWithin(Source, directory)) return { source: Source, target: Destination, readOnly: !RW };
    if (!Source || !isWithin(directory, Source)) return [];
    const target = posix.join(Destination, posix.relative(Source, directory));
    const isCovered = binds.some(
      (other) => other.Destination.length > Destination.length && isWithin(target, other.Destination),
    );
    return isCovered ? [] : { source: directory, target, readOnly: !RW };
  });
}

/** Makes running containers see these directories as the machine does now, mounted or not. Returns a message for each failure. */
export async function updateContainers(directories: readonly string[]): Promise<string[]> {
  const deviceAt = (point: string, file?: string): string | undefined =>
    readMounts(file).findLast((one) => one.point === point && one.type === LIVE_FOLDER_TYPE)?.device;
  const devices = new Map(directories.map((directory) => [directory, deviceAt(directory)]));
  const attachments: Attachment[] = [];
  await askLocalEngine(async (docker) => {
    for (const { Id, Names, Mounts } of await docker.listContainers()) {
      const binds = await Promise.all(
        Mounts.map(async (one) => ({ ...one, Source: one.Source && (await resolveLocalLinks(one.Source)) })),
      );
      const places = directories.flatMap((directory) =>
        placesOf(directory, binds).map((place) => ({ ...place, device: devices.get(directory) })),
      );
      const pid = places.length > 0 && (await docker.getContainer(Id).inspect().catch(ignoreEngineError))?.State.Pid;
      if (!pid) continue;
      for (const { device, source, ...place } of places)
        if (deviceAt(place.target, `/proc/${pid}/mountinfo`) !== device)
          attachments.push({ ...place, pid, container: Names[0]?.slice(1) ?? Id, ...(device && source && { source }) });
    }
  });
  return attachments.length === 0 ? [] : (await runTool({ kind: 'attach', attachments })).errors;
}
