import type { ApiClient } from '#client/api-client.ts';
import { sameValue } from '#core/state/stable.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { hasCode } from '#model/errors.ts';
import { hostMountTargets } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { MountPlan } from './document.ts';
import { findWriters, type Writer } from './host-files.ts';
import type { EngineProject, EngineVolume } from './local-engine.ts';
import type { Place, Target } from './volume-routes.ts';

// Compares a project's data in the local engine with its data in the cluster. The caller words the findings.

export interface ProjectDraft {
  readonly tasks: readonly { readonly spec: TaskSpec; readonly document: Readonly<Record<string, unknown>> }[];
  readonly holdings: MountPlan['holdings'];
}

/** `use` is absent if none of the draft's services would mount the volume. */
export interface FoundVolume extends EngineVolume {
  readonly use?: Target & Place & { readonly isBackedUp: boolean };
}

export interface EngineFindings extends Omit<EngineProject, 'volumes'> {
  readonly volumes: readonly FoundVolume[];
  /** The containers that can write to the relative binds, the volumes, or the paths that the caller names. */
  readonly writers: readonly Writer[];
}

/** Returns undefined without an engine. An engine that hangs or refuses is an error only with `isRequired`. */
export async function inspectEngine(
  client: ApiClient,
  project: string,
  draft: ProjectDraft,
  { isRequired, paths }: { readonly isRequired: boolean; readonly paths: readonly string[] },
): Promise<EngineFindings | undefined> {
  const { askEngine, readProject } = await import('./local-engine.ts');
  const named = draft.holdings.flatMap(({ dockerName }) => dockerName ?? []);
  const found = await askEngine(isRequired, (docker) => readProject(docker, project, named));
  if (found === undefined) return undefined;
  const uses = usesOf(found, draft);
  const targets = uses.map(({ target }) => target);
  const places = await locate(client, targets, project);
  const volumes = found.volumes.flatMap((volume): FoundVolume[] => {
    const own = uses.flatMap(({ name, target, isBackedUp }, i) =>
      name === volume.name ? { ...volume, use: { ...target, isBackedUp, hasData: false, ...places[i] } } : [],
    );
    return own.length > 0 ? own : [volume];
  });
  const binds = draft.holdings.flatMap(({ path }) => path ?? []);
  const sources = new Set([...paths, ...binds, ...volumes.map(({ directory }) => directory)]);
  return { ...found, volumes, writers: await findWriters([...sources], false) };
}

/** Named volumes are found by their names, and anonymous ones by where a service's container mounts them. */
function usesOf({ containers, volumes }: EngineProject, { tasks, holdings }: ProjectDraft) {
  const uses = holdings.flatMap(({ dockerName, task, volume, backedUp }) =>
    volumes.flatMap(({ name }) =>
      name === dockerName ? { name, target: { task, slot: 0, volume } as Target, isBackedUp: backedUp } : [],
    ),
  );
  for (const { service, slot, volumes: mounts } of containers) {
    const { spec, document } = tasks.find((one) => service !== undefined && one.spec.service === service) ?? {};
    if (spec === undefined || !(slot < spec.replicas)) continue;
    const holder = tasks.find((one) => one.spec.name === spec.group)?.spec ?? spec;
    // The import turns on the backups of a service whose file says nothing about them.
    const isBackedUp = holder.backup !== undefined || (holder === spec && document?.backup === undefined);
    for (const { name, path } of mounts) {
      if (!volumes.some((one) => one.isAnonymous && one.name === name)) continue;
      const declared = spec.volumes.find((one) => one.path === path)?.name;
      const target: Target = declared
        ? { task: holder.name, slot: holder === spec ? slot : 0, volume: declared }
        : { task: spec.name, slot, volume: imageVolumeAt(path).name, ...(spec.group && { group: spec.group }) };
      const isTaken =
        uses.some((use) => sameValue(use.target, target)) ||
        holdings.some(({ volume, seed }) => volume === declared && seed !== undefined) ||
        hostMountTargets(spec).includes(path);
      if (!isTaken) uses.push({ name, target, isBackedUp });
    }
  }
  return uses;
}

/**
 * Finds where volumes are stored. A limited token reveals only which named volumes have data. If the peer
 * is unreachable, every volume counts as empty.
 */
export async function locate(client: ApiClient, volumes: readonly Target[], project?: string): Promise<Place[]> {
  if (volumes.length === 0) return [];
  const located = await client
    .json<{ items: Place[] }>('POST', '/v1/mounts/import-places', { project, volumes })
    .catch(ignoreUnavailable);
  if (located !== undefined) return located.items;
  const known =
    project === undefined
      ? undefined
      : await client.get<{ items: string[] }>(`/v1/mounts/projects/${project}`).catch(ignoreUnavailable);
  return volumes.map(({ volume }) => ({ hasData: known?.items.includes(volume) === true }));
}

/** Ignores a lookup that fails because the peer is unreachable, refuses a limited token, or runs 0.8.0 and lacks the route. */
export function ignoreUnavailable(error: unknown): undefined {
  if (!hasCode(error, 'unreachable', 'not_found', 'forbidden')) throw error;
}
