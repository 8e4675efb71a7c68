import { pinningPaths } from '#core/state/host-pins.ts';
import { missingDevices, neededDevices } from '#model/devices.ts';
import { isWithin } from '#model/host-access.ts';
import { namedMachine } from '#model/host-paths.ts';
import { keptTieOf, machineTieOf } from '#model/machine-ties.ts';
import { isSocketBind, preferringView } from '#model/task-socket-view.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Prepared } from '#features/applications/compose/client.ts';
import { withMachines } from '#features/applications/compose/core.ts';
import type { Machine } from './space.ts';

/** The project with its tied services on `machine`. Later deployments leave them there. */
export function withTiesTo(machine: string, prepared: Prepared): Prepared {
  // Without a choice, a bind of the socket may yet get the view.
  const tasks = withMachines(prepared.draft.tasks, (spec) =>
    machineTieOf(preferringView(spec)) ? machine : undefined,
  );
  const request = { ...prepared.request, tasks: tasks.map(({ document }) => document) };
  return { ...prepared, draft: { ...prepared.draft, tasks }, request };
}

/** The services that wait for their machine instead of failing over, each with the reason. `folders` are shared folders' paths, and `others` the other machines. */
export function waitingServices(
  specs: readonly TaskSpec[],
  folders: readonly string[] = [],
  others: readonly Pick<Machine, 'devices'>[] = [],
): { service: string; reason: string }[] {
  const lacksDevice = (spec: TaskSpec): boolean =>
    others.length > 0 &&
    others.every(({ devices }) => devices && missingDevices(neededDevices(spec), devices).length > 0);
  const waiting = specs.filter(
    (spec) => (spec.onNodeLoss === 'wait' || namedMachine(spec) || lacksDevice(spec)) && spec.mode !== 'global',
  );
  const ownReason = (spec: TaskSpec): string =>
    pinningPaths(spec)
      .map((source) => {
        if (isSocketBind({ source })) return "it controls this machine's Docker";
        return folders.some((folder) => isWithin(source, folder))
          ? `it uses ${source} as a live folder, since it ${neededDevices(spec).length > 0 ? 'needs a device that not every machine has' : 'cannot follow the others'}`
          : `${source} stays on this machine`;
      })
      .join('; ') ||
    (lacksDevice(spec) && `no other machine has ${neededDevices(spec).join(', ')}`) ||
    (namedMachine(spec) === undefined
      ? 'it has onNodeLoss: wait'
      : `it runs only on ${namedMachine(spec)}${keptTieOf(spec) ? `, because ${keptTieOf(spec)}` : ''}`);
  return specs.flatMap((spec) => {
    const { service, group } = spec;
    if (service === undefined) return [];
    if (waiting.includes(spec)) return { service, reason: ownReason(spec) };
    const other = waiting.find((one) => one.service !== undefined && group !== undefined && one.group === group);
    return other === undefined ? [] : { service, reason: `it runs with ${other.service}` };
  });
}
