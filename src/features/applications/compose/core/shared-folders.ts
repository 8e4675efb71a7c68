import { adoptions, type FolderLink } from '#core/state/adoptions.ts';
import { hostPins } from '#core/state/host-pins.ts';
import type { ClusterState } from '#core/state/types.ts';
import { isWithin } from '#model/host-access.ts';
import { overlaps } from '#model/host-paths.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { NO_HARDWARE } from '#model/machine-ties.ts';
import { foldersOf } from '#model/task-mounts.ts';
import { stackTasks } from '../model.ts';

// A folder that several stacks use is a stack of its own, whose only task holds the volume. Its adoption record has the path.

export interface SharedFolder {
  /** The name of its stack, of that stack's task, and of the task's volume. */
  readonly name: string;
  readonly path: string;
  readonly dockerVolume?: string;
  /** The machine that had the folder at that path. */
  readonly node: NodeId;
}

export const sharedFolders = (state: ClusterState): SharedFolder[] =>
  [...adoptions.all(state)].flatMap(([name, { phase, node, choices }]) =>
    phase === 'adopted' && choices?.sharedFolder ? { name, node, ...choices.sharedFolder } : [],
  );

/** The stacks whose tasks mount the folder, and the adopted stacks that are down or were ejected on a machine other than `self`. */
export function stacksUsing(state: ClusterState, folder: string, self: NodeId): string[] {
  const mounting = [...state.tasks.values()].flatMap(({ spec }) =>
    foldersOf(spec).includes(folder) ? (spec.stack ?? spec.name) : [],
  );
  const adopted = [...adoptions.all(state)].flatMap(([stack, { phase, node, choices }]) =>
    (phase === 'adopted' || phase === 'starting' || node !== self) &&
    choices?.folderLinks?.some((link) => link.folder === folder)
      ? stack
      : [],
  );
  return [...new Set([...mounting, ...adopted])].sort();
}

/** The same path on another machine has other files, and a stack that is deployed with a machine's path keeps it. */
function hasOwnFiles(state: ClusterState, stack: string, { path, node }: SharedFolder): boolean {
  if ((adoptions.get(state, stack)?.node ?? node) !== node) return true;
  const binds = stackTasks(state, stack).flatMap(({ spec }) => spec.binds ?? []);
  return (
    binds.some(({ source, pinned }) => !pinned && isWithin(source, path)) ||
    [...hostPins.all(state).values()].some(
      (pin) => pin.stack === stack && pin.node !== node && pin.paths.some((one) => overlaps(one, path)),
    )
  );
}

/**
 * The shared folders that the mounts of a stack refer to by their path or their Docker name. Those that it uses already come first,
 * and then those of the machine `self`.
 */
export function folderLinksOf(state: ClusterState, stack: string, self: NodeId): FolderLink[] {
  const used = stackTasks(state, stack).flatMap(({ spec }) => foldersOf(spec));
  const rank = ({ name, node }: SharedFolder): number => (used.includes(name) ? 0 : node === self ? 1 : 2);
  return sharedFolders(state)
    .filter((folder) => used.includes(folder.name) || !hasOwnFiles(state, stack, folder))
    .sort((a, b) => rank(a) - rank(b))
    .map(({ name, path, dockerVolume }) => ({
      source: dockerVolume ?? path,
      ...(dockerVolume !== undefined && { isVolume: true as const }),
      folder: name,
      hostPath: path,
      subPath: '',
    }));
}

/** A service that needs only these can follow a shared folder anywhere. Of a single machine, only those count that later ones have too. */
export function commonDevices(state: ClusterState, facts: ReadonlyMap<NodeId, Pick<NodeFacts, 'resources'>>): string[] {
  const members = [...state.peers.values()].filter(({ witness }) => !witness);
  const [first = [], ...others] = members.flatMap(({ nodeId }) => {
    const devices = facts.get(nodeId)?.resources.devices;
    return devices ? [devices] : [];
  });
  return first.filter((device) =>
    members.length > 1 ? others.every((devices) => devices.includes(device)) : NO_HARDWARE.test(device),
  );
}
