import { describeHost, hostsOf } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ReconcileState } from './reconcile-state.ts';
import { mayRun, type Replica } from './replica.ts';

// Orders starts and stops within a group (an owner task with the volumes, and members that share them): a member runs
// only while its owner does. So does the user of a folder task. See src/features/data/project-volumes/README.md.

const ownersOf = (ctx: ReconcileState, name: string): Replica[] =>
  [...ctx.replicas.values()].filter((c) => c.spec?.name === name);

function liveDependent(ctx: ReconcileState, host: Replica | undefined): TaskSpec | undefined {
  if (host?.spec === undefined) return undefined;
  for (const replica of ctx.members)
    if (replica.spec !== undefined && mayRun(replica) && hostsOf(replica.spec).includes(host.spec.name))
      return replica.spec;
  return undefined;
}

/** Why its hosts or its dependents keep a replica from starting; '' if they do not. */
export function waitsForGroup(ctx: ReconcileState, replica: Replica): string {
  const { spec } = replica;
  if (spec === undefined) return '';
  const isUp = (o: Replica): boolean => o.phase === 'running' && o.desired !== undefined && ctx.leaseValid(o);
  const missing = hostsOf(spec).find((name) => !ownersOf(ctx, name).some(isUp));
  if (missing !== undefined) return `waits for ${describeHost(spec, missing)}`;
  const dependent = spec.group === undefined ? liveDependent(ctx, replica) : undefined;
  if (dependent === undefined) return '';
  return `waits until the ${dependent.group === spec.name ? 'members of its group' : 'users of its volume'} have stopped`;
}

/** Why a dependent must stop: one of its hosts is known not to run. */
export function whyOrphaned(ctx: ReconcileState, replica: Replica): string | undefined {
  const { spec } = replica;
  if (spec === undefined || !mayRun(replica) || replica.phase === 'stopping') return undefined;
  const mayBeUp = (o: Replica): boolean => o.phase === 'running' || o.phase === 'lost' || !ctx.listed.has(o.runtime);
  const missing = hostsOf(spec).find((name) => !ownersOf(ctx, name).some(mayBeUp));
  return missing && (missing === spec.group ? "its group's owner stops" : 'its folder task stops');
}

/** Holds back a host's graceful stop until its dependents are gone. A kill is never held, and flushes the stop before it. */
export function orderStops(ctx: ReconcileState): void {
  if (ctx.members.size === 0 && ctx.heldStops.length === 0) return;
  const effects = [...ctx.heldStops.splice(0), ...ctx.effects.splice(0)];
  for (const effect of effects) {
    const owner = effect.type === 'stop' && effect.graceful ? ctx.replicas.get(effect.replicaId) : undefined;
    (owner?.graceful && liveDependent(ctx, owner) ? ctx.heldStops : ctx.effects).push(effect);
  }
}
