import { recoveryMs } from '#core/backup/recovery-estimate.ts';
import type { ClusterView } from '#core/master/cluster-view.ts';
import { type Loss, lostSlots, type Outcome, type WhatIf, type WhatIfView, whatIf } from '#core/master/what-if.ts';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { DurationMs, NodeId } from '#model/ids.ts';
import { chainOutcomes } from '#features/compute/chains/core.ts';
import { strategyOutcomes } from '#features/compute/strategies/core.ts';
import { forecast } from './core/forecast.ts';

export { whatIfSite } from './core/site.ts';

/** A chain that is a member of a strategy is reported with that strategy. */
function outcomesOf(view: ClusterView): Outcome[] {
  const strategies = strategyOutcomes(view);
  const owned = new Set(strategies.flatMap(({ tasks }) => tasks));
  return [...strategies, ...chainOutcomes(view).filter(({ tasks }) => !tasks.some((task) => owned.has(task)))];
}

const keyOf = ({ kind, name }: Outcome): string => `${kind} ${name}`;
const placesOf = (outcome: Outcome | undefined): string =>
  JSON.stringify([outcome?.architecture, outcome?.replicas.map(({ name, variant, node }) => [name, variant, node])]);

/** Like `whatIf`, with what the controllers of chains and strategies would then do. Yields between the steps of that work. */
export function* whatIfPlanned(now: ControllerContext & WhatIfView, node: NodeId): Generator<void, WhatIf, void> {
  const plain = whatIf(now, node);
  const before = outcomesOf(now).filter(({ tasks }) => tasks.length > 0);
  if (before.length === 0 || plain.losses.length === 0) return plain;
  const ownerOf = ({ task }: Loss) => before.find(({ tasks }) => tasks.includes(task.spec.name));
  if (!plain.hasMajority) {
    const reason = 'no majority of the voters would be left, which a new plan or a fallback needs';
    return {
      ...plain,
      losses: plain.losses.map((one) => (one.to === null && ownerOf(one) ? { ...one, reason } : one)),
    };
  }
  const { movable, describe } = lostSlots(now, node);
  const { view, ...failover } = yield* forecast(now, node, movable);
  const after = new Map(outcomesOf(view).map((one) => [keyOf(one), one]));
  const found = describe(failover);
  const losses = found.losses.map((loss) => {
    const owner = ownerOf(loss);
    const next = owner && after.get(keyOf(owner));
    return owner && next ? replaced(loss, owner, next, view, now.wall) : loss;
  });
  const outcomes = before.flatMap((one) => {
    const next = after.get(keyOf(one));
    return next && placesOf(next) !== placesOf(one) ? next : [];
  });
  return { ...found, losses, outcomes };
}

/** Names what takes the place of a lost replica: the same handler or entity, or else the fallback's endpoint. */
function replaced(loss: Loss, before: Outcome, after: Outcome, { state }: ClusterView, lostAt: number): Loss {
  const what = `${before.kind} ${before.name}`;
  const old = before.replicas.find(({ task }) => task === loss.task.spec.name);
  const hasSwitched = after.architecture !== before.architecture;
  // An auxiliary, or a task that is being replaced already.
  if (old === undefined)
    return before.kind === 'chain' ? { ...loss, reason: `it does not serve, and ${what} is planned again` } : loss;
  const alike = after.replicas.filter(({ name }) => name === (hasSwitched ? after.endpoint : old.name));
  const next = alike[loss.slot] ?? alike[0];
  if (next === undefined || next.node === null)
    return { ...loss, to: null, expectedMs: null, reason: `${what}: ${after.reason || loss.reason}` };
  if (!hasSwitched && next.task === old.task && loss.to !== null) return { ...loss, to: next.node };
  const slotState = taskNamed(state, next.task)?.slots[0]?.state;
  const waitMs = slotState?.kind === 'assigned' ? Math.max(0, slotState.at - lostAt) : 0;
  const replacement = hasSwitched ? after.architecture : next.variant;
  return {
    ...loss,
    to: next.node,
    ...(replacement !== undefined && { replacement }),
    reason: hasSwitched
      ? `${what} switches to ${replacement}`
      : `${what} is planned again${replacement ? `, with variant ${replacement}` : ''}`,
    rejections: [],
    expectedMs: Math.round(recoveryMs(0, 'none', 0) + waitMs) as DurationMs,
  };
}
