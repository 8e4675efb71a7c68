import { getsWrites, hasRoom, isMember, sendPiece } from './links.ts';
import type { Link, PrimaryEvent, PrimaryState, Step } from './primary-state.ts';

// Repairs the primary's own copy from the others. Any copy may be asked, also one that is out of date, because a block is taken only if
// it matches the checksum that the primary stored when it wrote that block.

/** Limit on the damaged pieces that are remembered, unless a read waits for one. */
export const MAX_DAMAGED = 65_536;

type EventOf<Type> = Omit<Extract<PrimaryEvent, { type: Type }>, 'type'>;

const isDamaged = ({ repairing, lost }: PrimaryState, piece: number): boolean =>
  repairing.has(piece) || lost.has(piece);

export function fetchPiece({ effects }: Step, link: Link, piece: number): void {
  link.toFetch.delete(piece);
  if (link.fetching.has(piece)) return;
  link.fetching.add(piece);
  effects.push({ type: 'send', node: link.node, message: { type: 'read', piece } });
}

export function onChecked(step: Step, found: EventOf<'checked'>): void {
  const { state, now } = step;
  const { piece, request } = found;
  if (!found.isDamaged) {
    state.repairing.delete(piece);
    state.lost.delete(piece);
    return;
  }
  const isNew = !isDamaged(state, piece);
  if (request === undefined && (!isNew || state.repairing.size + state.lost.size >= MAX_DAMAGED)) return;
  if (isNew) state.repairing.add(piece);
  if (request !== undefined) state.readers = [...state.readers, { request, piece, since: now }];
  for (const link of [...state.links.values()].filter(getsWrites))
    if (request === undefined) link.toFetch.add(piece);
    else fetchPiece(step, link, piece);
}

export function onFetched(step: Step, source: Link, found: EventOf<'fetched'>): void {
  const { state, effects } = step;
  const { piece } = found;
  source.fetching.delete(piece);
  if (source.scan?.isOfSurvivor && source.scan.fetched.has(piece)) source.scan.fetched.set(piece, found.data);
  if (found.hasRepaired) {
    state.isDirty = true;
    state.counts.repairedPieces++;
    effects.push({ type: 'repaired', node: state.local.node, piece });
  }
  if (found.isDamaged) return;
  // A resync may have passed the damage on to them.
  for (const link of found.hasRepaired ? state.links.values() : [])
    if (link === source) continue;
    // The other blocks of this piece may still be older than the survivor's.
    else if (link.scan?.isOfSurvivor) state.suspects.add(link.node);
    else if (getsWrites(link)) sendPiece(step, link, piece, 'repair');
    else if (state.lost.has(piece)) state.suspects.add(link.node);
  onChecked(step, found);
}

function maySupply(state: PrimaryState, link: Link, piece: number): boolean {
  if (getsWrites(link)) return link.toFetch.has(piece) || link.fetching.has(piece);
  return !state.plan.lost.includes(link.node) && (link.phase !== 'down' || isMember(state, link.node));
}

export function advanceRepairs(step: Step): void {
  const { state, effects } = step;
  if (state.repairing.size + state.lost.size + state.readers.length === 0) return;
  const links = [...state.links.values()];
  for (const link of links.every((one) => hasRoom(state, one)) ? links : [])
    for (const piece of link.toFetch) {
      if (link.fetching.size >= state.config.piecesInFlight) break;
      if (isDamaged(state, piece)) fetchPiece(step, link, piece);
      else link.toFetch.delete(piece);
    }
  const isAwaited = (piece: number): boolean => links.some((link) => maySupply(state, link, piece));
  for (const piece of state.repairing) {
    if (isAwaited(piece)) break;
    state.repairing.delete(piece);
    state.lost.add(piece);
  }
  state.readers = state.readers.filter(({ request, piece }) => {
    if (isDamaged(state, piece) && isAwaited(piece)) return true;
    effects.push({ type: 'answer', request });
    return false;
  });
}

export function advanceRecovery({ state, now, effects }: Step): void {
  if (state.recovery !== 'comparing' || state.write !== undefined) return;
  const isAwaited = ({ node, phase, isBehind }: Link): boolean =>
    isMember(state, node) && !isBehind && phase !== 'streaming' && (phase === 'resyncing' || now < state.recoverAt);
  if ([...state.links.values()].some((link) => isAwaited(link) || link.scan?.isOfSurvivor)) return;
  state.recovery = 'accepting';
  effects.push({ type: 'accept-uncertain' });
}
