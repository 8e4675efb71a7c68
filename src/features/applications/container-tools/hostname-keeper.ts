import type { NamedContainer } from '#adapters/docker/container-hostnames.ts';
import { dataSetOf } from '#model/backups.ts';
import { taskAt } from '#model/task-update.ts';
import { hostnameConversion } from '#stored/hostnames.ts';
import type { FeatureContext } from '#features/context.ts';
import { keepHostname, keptHostnames, slotHostname } from './core.ts';

interface Deps extends Pick<FeatureContext, 'dataDir' | 'driver' | 'clock' | 'log'> {
  /** This machine's containers, stopped ones included, that were not created with their slot's host name. */
  readonly unnamed: (signal: AbortSignal) => Promise<readonly NamedContainer[]>;
}

/** Connects the conversion of old host names to this feature's records. */
export function hostnameKeeper({ dataDir, driver, clock, log, unnamed }: Deps): { check(): void; stop(): void } {
  const { peer } = driver;

  function isMisnamed({ taskId, slot, hostname }: NamedContainer): boolean {
    const state = peer.state();
    const task = state.tasks.get(taskId);
    if (task === undefined || keptHostnames.get(state, dataSetOf(task.spec.name, slot)) !== undefined) return false;
    return (slotHostname(state, taskAt(task, slot).spec, slot) ?? hostname) !== hostname;
  }

  return hostnameConversion({
    dataDir,
    clock,
    log,
    isReady: () => peer.state().tasks.size > 0 && peer.facts().get(peer.self)?.runtimes.includes('docker') === true,
    isStarting: () => peer.replicas().some(({ state }) => state === 'preparing' || state === 'starting'),
    misnamed: async (signal) => {
      const read = await driver.readCurrent();
      if (!read.ok) throw new Error(read.message);
      return (await unnamed(signal)).filter(isMisnamed);
    },
    record: async ({ taskId, slot, generation, handle, hostname }) => {
      // An adopted replica counts under another generation than its label has.
      const current = peer.replicas().find((one) => one.handle === handle)?.generation ?? generation;
      const body = { taskId, slot, generation: current, hostname };
      const outcome = await driver.propose(keepHostname.create({ by: peer.self, at: clock.wall() }, body));
      if (!outcome.ok) throw new Error(outcome.message);
    },
  });
}
