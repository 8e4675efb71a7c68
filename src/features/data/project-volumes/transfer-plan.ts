import { dataLocation } from '#core/state/data-location.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { hostMountTargets } from '#model/task-container.ts';
import { holdsVolume, isReproducible, isShared, ownMounts } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isProjectVolume } from './document.ts';
import { isAddedOwner } from './grouping.ts';
import { TRANSFER_LIMITS } from './core/transfer.ts';

// Which data has to change tasks for a deployment. Pure.

export interface StackChange {
  readonly stack: string;
  readonly specs: readonly TaskSpec[];
  /** Names of the tasks that it removes. */
  readonly remove: readonly string[];
  /** By volume: the task that holds it according to the stack's record, or else to the backups. Only asked without a live holder. */
  readonly stored: ReadonlyMap<string, string>;
}

/** A volume, or the image volumes of the task `member`. */
export type Move = { readonly from: string; readonly to: string } & (
  | { readonly volume: string; readonly member?: undefined }
  | { readonly member: string; readonly volume?: undefined }
);

export interface TransferPlan {
  readonly moves: readonly Move[];
  /** New specs of deployed services that the deployment does not name, but whose volumes move. Only their group changes. */
  readonly regrouped: readonly TaskSpec[];
}

const holds = (spec: TaskSpec | undefined, volume: string): boolean =>
  spec !== undefined && spec.mode !== 'global' && holdsVolume(spec, volume);
const holderOf = ({ group, name }: TaskSpec): string => group ?? name;

const specsOf = (state: ClusterState, stack: string): TaskSpec[] =>
  [...state.tasks.values()].flatMap(({ spec }) => (spec.stack === stack ? spec : []));

/** The project's volumes that their next holder does not have yet. */
export function arrivals(
  state: ClusterState,
  stack: string,
  specs: readonly TaskSpec[],
): { volume: string; to: TaskSpec }[] {
  return specs.flatMap((to) =>
    [...new Set(to.volumes.map(({ name }) => name))]
      .filter(
        (name) => isProjectVolume(stack, name) && holds(to, name) && !holds(taskNamed(state, to.name)?.spec, name),
      )
      .map((volume) => ({ volume, to })),
  );
}

export const liveHolder = (state: ClusterState, stack: string, volume: string): TaskSpec | undefined =>
  specsOf(state, stack).find((spec) => holds(spec, volume));

/** Throws refused if some data could not follow. */
export function planTransfer(state: ClusterState, change: StackChange): TransferPlan {
  const { stack, specs, remove, stored } = change;
  const moves: Move[] = [];
  for (const { volume, to } of arrivals(state, stack, specs)) {
    const live = liveHolder(state, stack, volume);
    const from = live?.name ?? stored.get(volume);
    const isRead = (spec: TaskSpec): boolean => spec.volumes.every(({ name, readOnly }) => name !== volume || readOnly);
    if (live !== undefined && (live.backup === undefined || to.backup === undefined)) {
      if (!isRead(live)) throw notBackedUp(`the volume ${volume}`, live.backup === undefined ? live.name : to.name);
    } else if (from !== undefined && from !== to.name && to.backup !== undefined)
      moves.push({ volume, from, to: to.name });
  }
  const regrouped = specsOf(state, stack)
    .filter(({ name, service }) => service && !remove.includes(name) && !specs.some((spec) => spec.name === name))
    .flatMap((spec) => regroup(spec, specs, moves));
  for (const spec of [...specs, ...regrouped]) moves.push(...imageVolumeMoves(state, spec, specs, moves));
  const tasks = new Set(moves.flatMap(({ from, to }) => [from, to]));
  if (tasks.size > TRANSFER_LIMITS.tasks || moves.filter(({ volume }) => volume).length > TRANSFER_LIMITS.volumes)
    throw new TaskOrgError(
      'refused',
      `one deployment moves at most ${TRANSFER_LIMITS.volumes} volumes between ${TRANSFER_LIMITS.tasks} tasks`,
      { hint: 'nothing was changed; make the change in several steps' },
    );
  return { moves, regrouped };
}

const notBackedUp = (what: string, task: string): TaskOrgError =>
  new TaskOrgError('refused', `${what} has to move to another task, but ${task} is not backed up`, {
    hint: 'nothing was changed; first deploy it as it was with x-task-org.backup on, or run task-org compose down to start it empty',
  });

/** A service that is not deployed now follows its volumes into their group. */
function regroup(spec: TaskSpec, specs: readonly TaskSpec[], moves: readonly Move[]): TaskSpec[] {
  const leaving = moves.filter(({ from }) => from === holderOf(spec));
  const mounted = ownMounts(spec).filter((volume) => !isReproducible(volume));
  const own = leaving.find(({ volume }) => mounted.some(({ name }) => name === volume));
  const isOwnerGone = spec.group !== undefined && !specs.some(({ name }) => name === spec.group);
  const move = own ?? (isOwnerGone ? leaving[0] : undefined);
  if (move === undefined) return [];
  const target = specs.find(({ name }) => name === move.to);
  const { backup: _backup, replication: _replication, group: _group, ...rest } = spec;
  if (target !== undefined && isAddedOwner(target) && mounted.every(({ name }) => holds(target, name))) {
    const volumes = spec.volumes.map(({ seed, ...volume }) => (seed && volume.readOnly ? { ...volume, seed } : volume));
    return [{ ...rest, volumes, group: target.name, onPartition: 'stop' }];
  }
  if (spec.group !== undefined && !spec.volumes.some((volume) => isShared(spec, volume))) return [rest];
  // Nobody writes to it, so each has a copy of its own.
  const isCopied = (volume: string | undefined): boolean =>
    [spec, ...specs].every(({ volumes }) => volumes.every(({ name, readOnly }) => name !== volume || readOnly));
  if (spec.group === undefined && leaving.every(({ volume }) => isCopied(volume))) return [];
  throw new TaskOrgError(
    'refused',
    `the volume ${move.volume} has to move to ${move.to}, but ${spec.name} still needs ${move.from}`,
    {
      hint: `nothing was changed; deploy ${spec.service} too, or remove it with --remove-orphans`,
    },
  );
}

/** The volumes of a service's image are part of its holder's data, so they follow when the service changes holders. */
function imageVolumeMoves(
  state: ClusterState,
  spec: TaskSpec,
  specs: readonly TaskSpec[],
  moves: readonly Move[],
): Move[] {
  const task = taskNamed(state, spec.name);
  const [member, to] = [spec.name, holderOf(spec)];
  if (task === undefined)
    return to !== member && moves.some(({ from }) => from === member) ? [{ member, from: member, to }] : [];
  const from = holderOf(task.spec);
  const paths = (task.imageVolumes ?? []).map(({ path }) => path);
  const targets = [...spec.volumes.map(({ path }) => path), ...hostMountTargets(spec)];
  const used = paths.filter((path) => !targets.includes(path));
  if (from === to || used.length === 0 || spec.service === undefined) return [];
  if (dataLocation(state, task).leftBehind.some((path) => used.includes(path))) {
    // Without a new owner it stays on its machine.
    if (spec.group === undefined && !moves.some((move) => move.to === member)) return [];
    throw new TaskOrgError(
      'refused',
      `${member} may change machines, and its data in ${used.join(', ')} is not backed up`,
      {
        hint: `nothing was changed; first deploy it as it was with x-task-org.${task.spec.group ? 'replication: sync' : 'backup: 10s'}, or run task-org compose down to start it empty`,
      },
    );
  }
  if (specs.find(({ name }) => name === to)?.backup === undefined) throw notBackedUp(`${used[0]} of ${member}`, to);
  return [{ member, from, to }];
}

/** Where a move's data is in the snapshots of `holder`. For a service's own image volumes, which are several parts: undefined. */
export const pathOf = ({ volume, member }: Move, holder: string): string | undefined => {
  if (volume !== undefined) return `volume/${volume}`;
  return member === holder ? undefined : `volume/${MEMBER_VOLUMES}/${member}.0`;
};
