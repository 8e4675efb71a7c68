import { existsSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import { resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { isRoot } from '#client/local-peer.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { flushFolders } from '#terminal/flush-folders.ts';
import { note, printWarnings } from '#terminal/output.ts';
import * as folders from '#features/data/live-folders/client.ts';
import { projectVolumes } from '#features/data/project-volumes/client.ts';
import type { DeployedTask } from '#features/data/project-volumes/document.ts';
import type { Project } from '../loader/load-project.ts';
import { declaredBindKind } from '../loader/mount-kinds.ts';
import { liveBinds } from '../translate/mount-kinds.ts';
import type { StackDraft } from '../translate/stack.ts';
import { isSystemPlace } from './default-imports.ts';

// Keeps the paths of a project's writable binds true on this machine. Their files first reach the cluster like those of any bind.

type Deployment = { readonly project: Project; readonly draft: Pick<StackDraft, 'tasks' | 'holdings'> };

/** The real paths whose files are the cluster's already, so that there is nothing to upload. Changes nothing. */
export async function livePathsOf(
  client: ApiClient,
  project: Project,
  deployed: readonly DeployedTask[],
  useProject: readonly string[] = [],
): Promise<Set<string>> {
  const own = (await folders.mountedHere(client)).filter(
    (one) => one.stack === project.name && one.volume && !one.isPending,
  );
  const isDeployed = (volume = ''): boolean =>
    deployed.some(({ volumes }) => volumes.some(({ name }) => name === volume));
  const stored = own.every(({ volume }) => isDeployed(volume)) ? [] : await projectVolumes(client, project.name);
  const replaced = await Promise.all(useProject.map((path) => folders.realDirectory(resolve(path))));
  return new Set(
    own.flatMap(({ directory, volume = '' }) =>
      (isDeployed(volume) || stored.includes(volume)) && !replaced.includes(directory) ? directory : [],
    ),
  );
}

export interface LiveBinds {
  /** Delivers the last edits of synchronized folders, and releases those that this deployment fills or no longer writes. */
  beforeDeployment(): Promise<void>;
  /** Takes the volumes whose files were not delivered, and the time since which the cluster may lack changes of the others. */
  afterDeployment(undelivered: readonly string[], copiedAt: number): Promise<void>;
  /**
   * In its place, if the services may not have started. A mount would hide the files until they do, so each folder is synchronized. The
   * peer makes it a mount later, if it must be one. Never rejects.
   */
  afterUnfinished(undelivered: readonly string[], copiedAt: number): Promise<void>;
}

interface Options {
  readonly isAdopting?: boolean;
  readonly useProject?: readonly string[] | undefined;
  /** The host paths that this deployment imports. */
  readonly imported?: readonly string[];
}

/** Checks the paths without changing them. */
export async function planLiveBinds(
  client: ApiClient,
  { project, draft }: Deployment,
  { isAdopting = false, useProject = [], imported = [] }: Options,
): Promise<LiveBinds> {
  const stack = project.name;
  const specs = draft.tasks.map(({ spec }) => spec);
  const declared = liveBinds(project).filter(({ service }) => specs.some((spec) => spec.service === service));
  if (!client.isLocal)
    printWarnings(declared.map(({ source }) => `${source} is not live here, since the peer is not this machine's`));
  const listed = await folders.mountedHere(client);
  const home = await folders.realDirectory(project.directory);
  const released: string[] = [];
  const steps: ((undelivered: readonly string[], since: number, isUnfinished?: true) => Promise<void>)[] = [];
  for (const holding of client.isLocal ? Map.groupBy(draft.holdings, ({ volume }) => volume).values() : []) {
    const { volume, path, importedFrom, adoptedFrom, isData, isMounted } = holding[0] as (typeof holding)[number];
    const source = path ?? importedFrom ?? adoptedFrom;
    if (source === undefined) continue;
    const directory = await folders.realDirectory(source);
    const found = listed.find((one) => one.directory === directory);
    // Its files are uploaded again, like those of a bind that is not live.
    const isRenewed = found?.isPending === true && found.stack === stack && path !== undefined;
    if (isRenewed) released.push(directory);
    const present = isRenewed ? undefined : found;
    const isReplaced = useProject.some((one) => resolve(one) === source);
    if (present !== undefined && (present.stack !== stack || (isReplaced && present.mode === undefined)))
      throw new TaskOrgError('refused', `${source} has no files of its own: it shows ${present.task}:${present.path}`, {
        hint: `first run ${folders.unmountCommand(directory)}`,
      });
    const kind = declaredBindKind(project, source);
    const isWanted = isData && kind !== 'copied';
    if (present?.mode === 'synced' && (!isWanted || (path !== undefined && !isMounted))) released.push(directory);
    const twin = listed.find((one) => one !== found && one.stack === stack && one.volume === volume);
    const hasTwin = present === undefined && twin !== undefined && !isAdopting && existsSync(twin.directory);
    if (hasTwin && kind === 'live')
      throw new TaskOrgError(
        'refused',
        `${source} may be an old copy: ${twin.task}:${twin.path} is live at ${twin.directory}`,
        {
          hint: `run this in that project's directory, or first run ${folders.unmountCommand(twin.directory)}`,
        },
      );
    if (hasTwin && isWanted) note(`${source} gets no files from the cluster; they are in ${twin.directory}`);
    // The same path on another machine is not the folder that was adopted.
    const isElsewhere = adoptedFrom !== undefined && !isAdopting && (present ?? twin) === undefined && kind !== 'live';
    const isAbsent = importedFrom !== undefined && !imported.includes(source) && !existsSync(source) && kind !== 'live';
    // `adopt` has shown the path in its plan, and the owner has asked for any other import.
    const isBind = isAdopting || present !== undefined || path === undefined || !isSystemPlace(directory, home);
    if (
      !isWanted ||
      hasTwin ||
      isElsewhere ||
      isAbsent ||
      !(await mayBeLive(client, directory, { stack, isBind }, kind))
    )
      continue;
    const holdsProject = project.files.some((file) => isWithin(file, source));
    const isRelative = project.relativePaths.has(source) && kind !== 'live';
    steps.push(async (undelivered, since, isUnfinished) => {
      if (isUnfinished && (kind === 'live' || (present ?? twin) !== undefined)) return;
      // The owner has yet to decide what becomes of the files, which must stay in view until then.
      if (undelivered.includes(volume) && present === undefined && kind !== 'live') return;
      const isCopiedNow =
        isAdopting || imported.includes(source) || (path !== undefined && !undelivered.includes(volume));
      // No file is hidden unless the cluster is known to have had it.
      const copiedAt = isCopiedNow ? since : 0;
      const request = folders.requestFor({ stack, volume, directory, isRelative, holdsProject, copiedAt }, specs);
      if (request === undefined) return;
      if (isUnfinished) {
        if (!existsSync(directory)) await mkdir(directory, { recursive: true });
        return await folders.makeLive(client, { ...request, mode: 'synced' }, { deliversChanges: false });
      }
      // A synchronized folder that has moved keeps its base, so the peer replaces that entry itself.
      const keepsBase = present === undefined && twin?.mode === 'synced' && request.mode === 'synced';
      if (twin !== undefined && !existsSync(twin.directory) && !keepsBase)
        await folders.unmountFolder(client, twin.directory);
      await folders.makeLive(client, request, { deliversChanges: isCopiedNow });
    });
  }
  return {
    beforeDeployment: async () => {
      // A folder that cannot be reached now may be repaired by this very deployment.
      if (listed.some((one) => one.stack === stack)) await flushFolders(client, { stack }).catch(() => {});
      for (const directory of released) await folders.unmountFolder(client, directory);
    },
    afterDeployment: async (undelivered, copiedAt) => {
      for (const step of steps) await step(undelivered, copiedAt);
      if (steps.length > 0) await flushFolders(client, { stack, fill: true });
    },
    afterUnfinished: async (undelivered, copiedAt) => {
      for (const step of steps)
        await step(undelivered, copiedAt, true).catch((error: unknown) =>
          printWarnings([toTaskOrgError(error).message]),
        );
    },
  };
}

/** A peer that is not root, or runs 0.8.0, keeps no path live. That is an error only if the project asks for it. */
async function mayBeLive(
  client: ApiClient,
  directory: string,
  user: { readonly stack: string; readonly isBind: boolean },
  kind: string | undefined,
): Promise<boolean> {
  try {
    await folders.checkDirectory(client, directory, user);
    return true;
  } catch (error) {
    if (kind === 'live' || !hasCode(error, 'refused', 'invalid_input', 'unreachable')) throw error;
    if (hasCode(error, 'refused') && isRoot())
      printWarnings([`${(error as Error).message}, so it does not get the service's writes`]);
    return false;
  }
}
