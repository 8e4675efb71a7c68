import type { DesiredReplica } from '#core/reconcile/types.ts';
import { activeVolume, choiceOf, MAX_LISTED_COPIES, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { wallMs } from '#model/ids.ts';
import type { Machine } from './world/machine.ts';
import type { World } from './world/world.ts';

// The records of replicated volumes without their blocks, which volumes/ simulates. It is enough for tasks to run under short leases
// and to fail over early.

/** `degradedShare`: of the starts after which the volume has only one copy. */
export function keepVolumeRecords(world: World, degradedShare: number): void {
  const rng = world.rngFor('volume-records');
  let ids = 0;
  const newId = (): string => (ids++).toString(16).padStart(32, '0');

  function open(machine: Machine, { spec, slot }: DesiredReplica): void {
    const set = dataSetOf(spec.name, slot);
    const propose = (name: string, body: object, then: () => void): void => {
      const meta = { by: machine.id, at: wallMs(world.wallNow()) };
      const command = machine.peer
        ?.state()
        .catalog.commands.get(`replication.${name}`)
        ?.create(meta, { set, ...body });
      if (command !== undefined) world.propose(machine, { ...command }, (done) => done.ok && done.result.ok && then());
    };
    const addMembers = (): void => {
      const state = machine.peer?.state();
      const volume = state && replicatedVolumes.get(state, set);
      if (volume === undefined) return;
      const others = rng.next() < degradedShare ? [] : world.machines.filter((m) => m !== machine && !m.witness);
      const inSync = [machine, ...others].slice(0, MAX_LISTED_COPIES).map(({ id }) => id);
      const { id, term, revision } = volume;
      propose('members', { id, term, revision, inSync, checkpoint: 0, reason: '' }, () => {});
    };
    const state = machine.peer?.state();
    if (state === undefined) return;
    const volume = activeVolume(state, set);
    const mountId = newId();
    const chosen = choiceOf(newestBackup(state.dataSets.get(set)));
    if (volume === undefined)
      propose('create', { id: newId(), mountId }, () => propose('activate', { mountId, chosen }, addMembers));
    else if (volume.epochId !== state.cluster?.epochId)
      propose('create', { id: newId(), mountId, parent: volume.id }, addMembers);
    else propose('open', { id: volume.id, revision: volume.revision, mountId, drop: [] }, addMembers);
  }

  world.observers.add({
    onReplicaRuns: (machine, replica) => replica.spec.replication !== undefined && open(machine, replica),
  });
}
