import type { ControllerStep } from '../../core/peer/controllers.ts';
import type { ClusterState } from '../../core/state/types.ts';
import type { MonoMs, NodeId } from '../../model/ids.ts';

// The order in which planned work takes the machines: one at a time, the master last.

type Context = Parameters<ControllerStep>[0];

/** Set while a machine is suspected or restarting. It returns, or counts as lost, before another one restarts. */
export function waitForUnsure({ state, condition }: Context): { readonly wakeAt?: MonoMs } | undefined {
  const unsure = [...state.peers.keys()].map(condition).find((one) => one.kind === 'unsure');
  return unsure && (unsure.until === undefined ? {} : { wakeAt: unsure.until });
}

/** Whether another feature is taking a machine down. */
export const hasOtherTurn = (state: ClusterState): boolean => state.catalog.hooks.some((hook) => hook.hasTurn?.(state));

/** The first of `waiting` that is online and not stopping. */
export function nextMachine({ state, self, isAlive }: Context, waiting: readonly NodeId[]): NodeId | undefined {
  if (hasOtherTurn(state)) return undefined;
  const ready = waiting.filter((node) => isAlive(node) && state.peers.get(node)?.maintenance === undefined);
  return ready.find((node) => node !== self) ?? ready[0];
}
