import type { NodeId } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import type { TieBreakerFact } from '#model/tie-breaker.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { isPaired, mayClaim } from '../consensus/take-over.ts';
import { VOTER_GROW_MS, type VoterCandidate } from '../consensus/voters.ts';
import type { MasterContext } from './types.ts';
import { dataLocation } from '../state/data-location.ts';
import { tieBreakerOf } from '../state/tie-breaker.ts';
import type { ClusterState } from '../state/types.ts';
import { storeOf } from '../tie-breaker/procedures.ts';

// Two machines with a tie-breaker: the master's choice of voters, and which of the two should win a tie.

/** How much later a machine claims if it runs fewer tasks than its partner, or has fewer of their volumes in sync. */
const CLAIM_DELAY_MS = { tasks: 400, volumes: 2000 };

/** After one of these, one of the two machines can never win the pairing. An unreachable store is not among them: it may return. */
const UNWINNABLE: ReadonlySet<TieBreakerFact['state']> = new Set(['claimed', 'lost', 'rolled-back', 'overwrites']);

type PairContext = Pick<MasterContext, 'facts' | 'consensus'>;

export interface VoterChange {
  readonly voters: readonly NodeId[];
  readonly pairing?: string;
}

export type PairChoice =
  /** The two machines stay paired. */
  | { readonly kind: 'keep' }
  /** Begins or ends a pairing. */
  | { readonly kind: 'change'; readonly change: VoterChange }
  /** The choice is left to `chooseVoters`, which never keeps two voters. */
  | { readonly kind: 'no-pair' };

/** What `node` last reported about `pairing`. Undefined if its report is missing, or is about another pairing. */
function reportedState(
  ctx: PairContext,
  node: NodeId,
  pairing: string | undefined,
): TieBreakerFact['state'] | undefined {
  const fact = ctx.facts.get(node)?.tieBreaker;
  return fact !== undefined && fact.pairing === pairing ? fact.state : undefined;
}

/** The machine that would take over if `lost` failed now, by its last inspection of the store. */
export function successorOf(ctx: PairContext, lost: NodeId): NodeId | undefined {
  const { membership } = ctx.consensus;
  const other = membership.voters.find((id) => id !== lost && mayClaim(membership, id));
  if (other === undefined) return undefined;
  const state = reportedState(ctx, other, membership.pairing);
  return state === 'ready' || state === 'watching' ? other : undefined;
}

/** How long `self` waits before it claims, so that the machine with more volumes in sync, or else with more tasks, wins a tie. */
export function claimDelayMs(state: ClusterState, self: NodeId, partner: NodeId): number {
  const volumes = [...state.tasks.values()].flatMap((task) =>
    task.slots.map((slot) => dataLocation(state, task, slot)),
  );
  const inSyncOn = (node: NodeId): number =>
    volumes.filter((data) => data.kind === 'replicated' && data.inSync.includes(node)).length;
  if (inSyncOn(self) < inSyncOn(partner)) return CLAIM_DELAY_MS.volumes;
  if (inSyncOn(self) > inSyncOn(partner)) return 0;
  const slotsOn = (node: NodeId): number =>
    [...(state.assignments.get(node)?.values() ?? [])].filter(
      ({ taskId }) => !isInTestStack(state.tasks.get(taskId)?.spec),
    ).length;
  return slotsOn(self) < slotsOn(partner) ? CLAIM_DELAY_MS.tasks : 0;
}

/** Decides, on the master `self`, whether both machines vote. Only a cluster of exactly two machines with a tie-breaker is paired. */
export function choosePair(
  ctx: PairContext & Pick<MasterContext, 'state'>,
  admitted: readonly VoterCandidate[],
  self: NodeId,
  now: number,
): PairChoice {
  const store = tieBreakerOf(ctx.state);
  const { membership } = ctx.consensus;
  const partner = admitted.find(({ id }) => id !== self);
  if (store === undefined || partner === undefined || admitted.length !== 2) return { kind: 'no-pair' };
  const staying = admitted.filter(({ id, stopping }) => !stopping && !isAffected(ctx.facts.get(id), 'storage'));

  if (isPaired(membership)) {
    const { pairing = '' } = membership;
    // No change can be committed without the partner. Only a takeover through the tie-breaker can end the pairing then.
    if (!partner.healthy || partner.logLost) return { kind: 'keep' };
    // One machine is about to stop, or its storage fails, so the other gets the only vote.
    if (staying.length === 1) return { kind: 'change', change: { voters: staying.map(({ id }) => id) } };
    const isUnwinnable = admitted.some(({ id }) => {
      const state = reportedState(ctx, id, pairing);
      return state !== undefined && UNWINNABLE.has(state);
    });
    const isStoreReplaced = storeOf(pairing) !== store.id;
    // The master takes the only vote, and can then offer a new pairing.
    return isUnwinnable || isStoreReplaced ? { kind: 'change', change: { voters: [self] } } : { kind: 'keep' };
  }

  // A pairing begins when the only voter has offered it, and a steady partner has confirmed that offer.
  const offer = ctx.facts.get(self)?.tieBreaker;
  const isConfirmed = offer?.state === 'offered' && reportedState(ctx, partner.id, offer.pairing) === 'ready';
  const isSteady = partner.healthy && partner.caughtUp && now >= partner.since + VOTER_GROW_MS;
  if (isConfirmed && isSteady && staying.length === 2 && membership.voters.length === 1)
    return { kind: 'change', change: { voters: [self, partner.id], pairing: offer.pairing } };
  return { kind: 'no-pair' };
}
