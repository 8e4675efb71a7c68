import { dataSetLocation } from '#core/state/data-location.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import { isRecord } from '#model/schema-check.ts';
import { isAddedOwner } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { withDefaultReplication } from '#services/api/default-replication.ts';
import { withDefaultRetention } from '#services/api/default-retention.ts';
import {
  arrivals,
  liveHolder,
  type Move,
  planTransfer,
  type VolumeTransfers,
} from '#features/data/project-volumes/service.ts';
import { stacks, stackTasks } from '../model.ts';

// Plans a deployment in which volumes get another holder, or none. The safety argument is in src/features/data/project-volumes/README.md.

export interface Regrouping {
  /** The requested specs, and those of other services that have to stop for the move. */
  readonly specs: readonly TaskSpec[];
  readonly moves: readonly Move[];
  /** Tasks whose data is read or replaced. */
  readonly holders: readonly string[];
  readonly stopped: readonly TaskRecord[];
  /** Services that were not requested and did not run. */
  readonly keepStopped: readonly string[];
  readonly formerOwners: readonly string[];
  readonly warnings: readonly string[];
}

/** A member is never replicated itself. Said explicitly, so that it does not keep the setting that it had alone. */
export const withoutOwnReplication = (document: unknown): unknown =>
  isRecord(document) && document.group !== undefined && document.service !== undefined
    ? { replication: 'none', ...document }
    : document;

/** Undefined if no data changes tasks. `documents`: those of `specs`. Changes nothing. */
export async function planRegrouping(
  api: ApiContext,
  volumes: VolumeTransfers,
  change: { readonly stack: string; readonly specs: readonly TaskSpec[]; readonly remove: readonly string[] },
  documents: readonly unknown[],
): Promise<Regrouping | undefined> {
  const { stack } = change;
  const { peer } = api.driver;
  const withoutHolder = arrivals(peer.state(), stack, change.specs)
    .filter(({ volume, to }) => to.backup !== undefined && liveHolder(peer.state(), stack, volume) === undefined)
    .map(({ volume }) => volume);
  const { volumeHolders, holderDeletedAt } = stacks.get(peer.state(), stack) ?? {};
  const stored = await volumes.locate(stack, withoutHolder, volumeHolders, holderDeletedAt);
  const state = peer.state();
  const { moves, regrouped } = planTransfer(state, { ...change, stored });
  if (moves.length === 0) return undefined;
  const holders = [...new Set(moves.flatMap(({ from, to }) => [from, to]))];
  const isIn = (specs: readonly TaskSpec[], { spec }: TaskRecord): boolean =>
    specs.some(({ name }) => name === spec.name);
  const stopped = stackTasks(state, stack).filter(
    (task) =>
      holders.includes(task.spec.name) ||
      isIn(regrouped, task) ||
      (holders.includes(task.spec.group ?? '') && !hasEnded(task)),
  );
  const oneOff = stopped.find(({ spec }) => spec.service === undefined && spec.group !== undefined);
  if (oneOff !== undefined)
    throw new TaskOrgError(
      'refused',
      `the volumes of ${oneOff.spec.group} have to move, but ${oneOff.spec.name} uses them`,
      {
        hint: `nothing was changed; wait until it ends, or run task-org rm -f ${oneOff.spec.name}`,
      },
    );
  // Even if an ended one-off task still names it: it would go on declaring volumes whose data it no longer has.
  const formerOwners = stopped
    .filter((task) => isAddedOwner(task.spec) && !isIn(change.specs, task))
    .map(({ spec }) => spec.name);
  const replaced = (name: string): boolean => change.remove.includes(name) || formerOwners.includes(name);
  const others = stopped.filter((task) => !isIn(change.specs, task) && !replaced(task.spec.name));
  const specs = [
    ...change.specs.map((spec, i) => inheritReplication(api, spec, documents[i], moves)),
    ...others.map(({ spec }) => regrouped.find(({ name }) => name === spec.name) ?? spec),
  ];
  const keepStopped = others
    .filter((task) => task.desired === 'stopped' || hasEnded(task))
    .map(({ spec }) => spec.name);
  const warnings = [...Map.groupBy(moves, ({ from, to }) => `from ${from} to ${to}`)].map(([route, some]) => {
    const names = some.map(({ volume, member }) => volume ?? `the image volumes of ${member}`);
    return `the data of ${names.join(', ')} moves ${route}; the services that use it stop meanwhile`;
  });
  return { specs, moves, holders, stopped, keepStopped, formerOwners, warnings };
}

/** Data stays replicated until a document says `none`, also under another task. */
function inheritReplication(api: ApiContext, spec: TaskSpec, document: unknown, moves: readonly Move[]): TaskSpec {
  const view = api.driver.clusterView();
  const { state } = view;
  const source = moves.find(
    ({ from, to }) =>
      to === spec.name &&
      (taskNamed(state, from)?.spec.replication ?? dataSetLocation(state, dataSetOf(from, 0)).kind === 'replicated'),
  )?.from;
  const { replication, ...plain } = spec;
  const isDefault = !taskNamed(state, spec.name)?.spec.replication && isRecord(document) && !document.replication;
  if (source === undefined || (replication !== undefined && !isDefault)) return spec;
  const inherited = withDefaultReplication(view, { ...plain, name: source }, document, taskNamed(state, source)?.spec);
  return withDefaultRetention({ ...inherited, name: spec.name }, document);
}
