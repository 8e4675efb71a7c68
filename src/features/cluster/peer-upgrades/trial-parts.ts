import { VOLUME_SERVER_FAULT } from '#model/machine-faults.ts';
import type { NodeView, SlotView, TaskView } from '#services/api/schemas.ts';

function isWorking({ state, cause, replication }: SlotView): boolean {
  const isStalled = replication && (replication.error || replication.stalledMs || replication.state === 'starting');
  return state === 'running' && cause?.kind !== 'frozen' && !isStalled;
}

/**
 * Tells whether each runtime, the volume server and each replica works on the machine. Test stacks, and replicas that have ended
 * by themselves, are left out.
 */
export function partsOf({ id, runtimes, faults = [] }: NodeView, tasks: readonly TaskView[]): Map<string, boolean> {
  const parts = new Map(['docker', 'process'].map((kind) => [`the runtime ${kind}`, runtimes.includes(kind)]));
  parts.set('the volume server', !faults.some(({ kind, recovering }) => kind === VOLUME_SERVER_FAULT && !recovering));
  for (const { name, slots, job, copyOf } of tasks)
    for (const slot of copyOf === undefined ? slots : []) {
      // A job may fail by itself. A replica that cannot start also reads "failed", here or on the machine that it was moved to.
      const hasJobFailed = slot.state === 'failed' && job !== '' && slot.nodeId === id && slot.exitCode !== null;
      if (slot.state !== 'finished' && !hasJobFailed)
        parts.set(`task ${name}.${slot.slot}`, slot.nodeId === id && isWorking(slot));
    }
  return parts;
}
