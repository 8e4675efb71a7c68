import { pinningPaths } from '../../../core/state/host-pins.ts';
import { isSocketBind } from '../../../model/task-socket-view.ts';
import type { TaskSpec } from '../../../model/task-spec.ts';

/** The services that wait for their machine instead of failing over, each with the reason. */
export function waitingServices(specs: readonly TaskSpec[]): { service: string; reason: string }[] {
  const waiting = specs.filter(({ onNodeLoss, mode }) => onNodeLoss === 'wait' && mode !== 'global');
  const ownReason = (spec: TaskSpec): string =>
    pinningPaths(spec)
      .map((source) =>
        isSocketBind({ source }) ? "it controls this machine's Docker" : `${source} stays on this machine`,
      )
      .join('; ') || 'it has onNodeLoss: wait';
  return specs.flatMap((spec) => {
    const { service, group } = spec;
    if (service === undefined) return [];
    if (waiting.includes(spec)) return { service, reason: ownReason(spec) };
    const other = waiting.find((one) => one.service !== undefined && group !== undefined && one.group === group);
    return other === undefined ? [] : { service, reason: `it runs with ${other.service}` };
  });
}
