import type { ReconcileState } from './reconcile-state.ts';
import { mayRun, type Replica } from './replica.ts';
import type { DesiredReplica } from './types.ts';

// A replica that joins the Linux namespaces of another container runs only while that container does.

const targetsOf = (replica: Replica): string[] => Object.values(replica.spec?.namespaces ?? {});

/** It joins slot 0, in any spec version, of a task in its group or of the one that it runs with. */
const joins = (joiner: Replica, { spec, key }: Replica): boolean =>
  spec !== undefined &&
  key.slot === 0 &&
  targetsOf(joiner).includes(spec.name) &&
  (spec.group === joiner.spec?.group || spec.name === joiner.spec?.runsWith);

const replicasOf = (ctx: ReconcileState, joiner: Replica, name: string): Replica[] =>
  [...ctx.replicas.values()].filter((other) => other.spec?.name === name && joins(joiner, other));

const runningOf = (ctx: ReconcileState, joiner: Replica, name: string): Replica | undefined =>
  replicasOf(ctx, joiner, name).find(({ phase, desired }) => phase === 'running' && desired !== undefined);

/** Why shared namespaces keep a replica from starting; '' if they do not. */
export function waitsForNamespaces(ctx: ReconcileState, replica: Replica): string {
  const missing = targetsOf(replica).find((name) => runningOf(ctx, replica, name) === undefined);
  const next = missing === replica.spec?.runsWith ? `; see task-org why ${missing}` : '';
  if (missing !== undefined) return `waits for ${missing}, whose namespaces it shares${next}`;
  // Otherwise a restarted agent could not tell that a running joiner is still in the previous container's namespaces.
  for (const other of ctx.joiners)
    if (mayRun(other) && joins(other, replica))
      return `waits until ${other.spec?.name}, which shares its namespaces, has stopped`;
  return '';
}

/** Replicas that run although a container that they have joined is known not to. */
export function detachedJoiners(ctx: ReconcileState): Replica[] {
  const mayBeUp = (o: Replica): boolean => o.phase === 'running' || o.phase === 'lost' || !ctx.listed.has(o.runtime);
  return [...ctx.joiners].filter(
    (replica) =>
      mayRun(replica) &&
      replica.phase !== 'stopping' &&
      targetsOf(replica).some((name) => !replicasOf(ctx, replica, name).some(mayBeUp)),
  );
}

/** For a start: adds the containers that it joins. */
export function withJoined(ctx: ReconcileState, replica: Replica, desired: DesiredReplica): DesiredReplica {
  const { namespaces } = desired.spec;
  if (namespaces === undefined) return desired;
  const handles = Object.entries(namespaces).map(([kind, name]) => [kind, runningOf(ctx, replica, name)?.handle ?? '']);
  return { ...desired, joined: Object.fromEntries(handles) };
}
