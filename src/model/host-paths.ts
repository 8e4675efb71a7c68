import { parseConstraint } from './constraint.ts';
import { type HostAccess, isSystemPath, isWithin, missingGrants } from './host-access.ts';
import type { NodeId } from './ids.ts';
import type { Bind } from './task-container.ts';
import type { TaskSpec } from './task-spec.ts';
import { replicaLimitPerNode } from './task-stack.ts';

// Which services of a stack share data through a path of their machine, and what each machine has at such a path.

/** The records version from which missing paths are created and machines report what their paths hold. */
export const HOST_PATHS_VERSION = 9;

/** `data`: a file, or a directory with entries. `special`: a socket, pipe or device. */
export const PATH_KINDS = ['data', 'empty', 'special', 'missing'] as const;
export type PathKind = (typeof PATH_KINDS)[number];

export const overlaps = (a: string, b: string): boolean => isWithin(a, b) || isWithin(b, a);
export const isDataPath = (path: string): boolean => path !== '/' && !isSystemPath(path);
export const mayCreate = ({ source, create }: Bind): boolean => create !== false && isDataPath(source);

/** Sorted, without those that lie inside another. */
export const outermost = (paths: readonly string[]): string[] =>
  [...new Set(paths)].filter((path) => !paths.some((other) => other !== path && isWithin(path, other))).sort();

/** Its replicas cannot share a machine, so each uses the paths of its own. */
export const isPerMachine = (spec: TaskSpec): boolean =>
  spec.mode === 'global' || spec.replicas > replicaLimitPerNode(spec);

/** The machine that a constraint selects by name or id. */
export function namedMachine({ constraints }: TaskSpec): string | undefined {
  return constraints
    .map(parseConstraint)
    .flatMap((one) => (one.ok ? one.constraint : []))
    .find(({ subject, equal }) => equal && (subject === 'name' || subject === 'id'))
    ?.value.toLowerCase();
}

/** With `onNodeLoss: reschedule` a written path is shared storage, which every machine sees alike. */
export const localDataPaths = (spec: TaskSpec): string[] =>
  spec.onNodeLoss !== 'wait' || isPerMachine(spec)
    ? []
    : (spec.binds ?? []).flatMap(({ source, readOnly, shared }) =>
        !readOnly && !shared && isDataPath(source) ? source : [],
      );

export const usesPath = ({ binds = [] }: TaskSpec, path: string): boolean =>
  binds.some(({ source, shared }) => !shared && isDataPath(source) && overlaps(source, path));

/** Services that have to run on one machine. */
export interface PathUsers {
  readonly specs: readonly TaskSpec[];
  /** What they write. */
  readonly paths: readonly string[];
}

/** The connected sets among the tasks of one stack. `isSpecial`: whether a path is a socket or device, which joins nobody. */
export function pathUsers(specs: readonly TaskSpec[], isSpecial: (path: string) => boolean = () => false): PathUsers[] {
  const users = specs.filter((spec) => spec.binds !== undefined && !isPerMachine(spec));
  let sets: PathUsers[] = [];
  for (const path of outermost(users.flatMap(localDataPaths).filter((one) => !isSpecial(one)))) {
    const own = users.filter((spec) => usesPath(spec, path));
    const joined = sets.filter((set) => set.specs.some((spec) => own.includes(spec)));
    sets = sets.filter((set) => !joined.includes(set));
    sets.push({
      specs: users.filter((spec) => own.includes(spec) || joined.some((set) => set.specs.includes(spec))),
      paths: [...joined.flatMap((set) => set.paths), path],
    });
  }
  return sets;
}

/** The machines that their constraints name. With several, the user has separated them on purpose. */
export const namedMachines = ({ specs }: PathUsers): string[] => [
  ...new Set(specs.flatMap((spec) => namedMachine(spec) ?? [])),
];

/** What is known of a machine. `access` is null while it has reported nothing at all. */
export interface PathReport {
  readonly id: NodeId;
  readonly name: string;
  readonly isAlive: boolean;
  readonly access: HostAccess | undefined | null;
}

/** Undefined if the machine has not looked at the path, or does not allow it. */
export function kindOn({ access }: Pick<PathReport, 'access'>, path: string): PathKind | undefined {
  if (access?.missing?.includes(path)) return 'missing';
  if (!access?.paths.includes(path)) return undefined;
  return access.empty?.includes(path) ? 'empty' : access.special?.includes(path) ? 'special' : 'data';
}

/** Whether the machine may have something at the path that it has not reported. */
export function isUnreported(machine: PathReport, path: string): boolean {
  const { access } = machine;
  if (access === null) return true;
  const isAllowed = missingGrants([`${path}:ro`], access?.allow).length === 0;
  return isAllowed && kindOn(machine, path) === undefined;
}

/** Why an empty directory must not be created in place of a path; undefined if no machine has anything there. */
export function creationObstacle(machines: readonly PathReport[], path: string): string | undefined {
  const holder = machines.find((machine) => ['data', 'special'].includes(kindOn(machine, path) ?? ''));
  if (holder !== undefined) return `${holder.name} has it`;
  const unknown = machines.find((machine) => isUnreported(machine, path));
  return unknown && `${unknown.name} ${unknown.isAlive ? 'has not looked for it yet' : 'is down and may have it'}`;
}
