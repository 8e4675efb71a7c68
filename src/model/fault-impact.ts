import type { FaultImpact, MachineFault } from './machine-faults.ts';
import { isOnEveryMachine, networkMode } from './task-network.ts';
import type { TaskSpec } from './task-spec.ts';

// Apart from machine-faults.ts, which the page bundles and which therefore imports no schema.

function dependsOn(spec: TaskSpec, impact: FaultImpact): boolean {
  switch (impact) {
    case 'storage':
      return true;
    case 'service-network':
      return networkMode(spec) === 'bridge';
    case 'published-ports':
      return (
        networkMode(spec) === 'bridge' &&
        spec.ports.some((port) => !isOnEveryMachine(port) && (spec.address === undefined || port.hostIp !== undefined))
      );
  }
}

/** The fault that breaks something the task uses. Of several, one of storage comes first. */
export const faultFor = (faults: readonly MachineFault[] | undefined, spec: TaskSpec): MachineFault | undefined =>
  faults?.find(({ affects }) => affects.includes('storage')) ??
  faults?.find(({ affects }) => affects.some((impact) => dependsOn(spec, impact)));
