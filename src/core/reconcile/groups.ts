import type { ReconcileState } from './reconcile-state.ts';
import { mayRun, type Replica } from './replica.ts';

// On one machine, a member runs only while its group's owner does. See src/features/mounts/README.md.

const ownersOf = (room: ReconcileState, group: string): Replica[] =>
  [...room.copies.values()].filter((c) => c.spec?.name === group);

function hasLiveMembers(room: ReconcileState, owner: Replica | undefined): boolean {
  if (owner?.spec === undefined) return false;
  for (const c of room.members) if (c.spec?.group === owner.spec.name && mayRun(c)) return true;
  return false;
}

/** Why its group keeps a replica from starting; '' if it does not. */
export function waitsForGroup(room: ReconcileState, c: Replica): string {
  const group = c.spec?.group;
  if (group === undefined) return hasLiveMembers(room, c) ? 'waits until the members of its group have stopped' : '';
  const isUp = ownersOf(room, group).some(
    (o) => o.phase === 'running' && o.desired !== undefined && room.leaseValid(o),
  );
  return isUp ? '' : `waits for its group's owner ${group}`;
}

/** Members that run although their owner is known not to. */
export function orphanedMembers(room: ReconcileState): Replica[] {
  const mayBeUp = (o: Replica): boolean => o.phase === 'running' || o.phase === 'lost' || !room.listed.has(o.runtime);
  return [...room.members].filter(
    (c) => mayRun(c) && c.phase !== 'stopping' && !ownersOf(room, c.spec?.group ?? '').some(mayBeUp),
  );
}

/** Holds back an owner's graceful stop until its members are gone. A kill is never held, and flushes the stop before it. */
export function orderStops(room: ReconcileState): void {
  if (room.members.size === 0 && room.heldStops.length === 0) return;
  const effects = [...room.heldStops.splice(0), ...room.effects.splice(0)];
  for (const effect of effects) {
    const owner = effect.type === 'stop' && effect.graceful ? room.copies.get(effect.copyId) : undefined;
    (owner?.graceful && hasLiveMembers(room, owner) ? room.heldStops : room.effects).push(effect);
  }
}
