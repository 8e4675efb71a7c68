import { runsOn } from '#core/backup/recovery-estimate.ts';
import { type SpaceMachine, spaceNeeds } from '#core/backup/space-needs.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { PlannedRoom } from '#core/space/give-way.ts';
import { reportedLedger, reserveFor } from '#core/space/ledger.ts';
import { peerName } from '#core/state/peer-name.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { PLANNED_BYTES } from '#model/disk-space.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from './context.ts';
import type { SpacePlan } from './schemas-data.ts';

/** Undefined for a machine that does not answer. */
type Rooms = ReadonlyMap<NodeId, PlannedRoom | undefined>;

export interface SpaceChange {
  readonly before: TaskSpec | undefined;
  readonly spec: TaskSpec;
  /** The size of the files that will be uploaded into its volumes. */
  readonly uploadBytes?: number;
}

/** Plans the space of uploads, and of existing data that gets a new live copy. Data that is too small to matter is left out. */
export async function planSpace(
  { driver: { peer }, views }: ApiContext,
  changes: readonly SpaceChange[],
): Promise<SpacePlan> {
  const askRoom = async (id: NodeId) => [id, await views.plannedRoom(id)] as const;
  let rooms: Rooms | undefined;
  const state = peer.state();
  const plan: SpacePlan = [];
  for (const { before, spec, uploadBytes = 0 } of changes) {
    const [had, wanted] = [before?.replication?.copies ?? 0, spec.replication?.copies ?? 0];
    const isCopied = wanted > had || (had > 0 && wanted === 0);
    for (let slot = 0; slot < spec.replicas && (isCopied || uploadBytes > 0); slot++) {
      const id = dataSetOf(spec.name, slot);
      const set = state.dataSets.get(id);
      const existing = uploadBytes > 0 ? undefined : newestBackup(set);
      const bytes = existing?.sizeBytes ?? uploadBytes;
      if (bytes < PLANNED_BYTES.ifShort) continue;
      rooms ??= new Map(await Promise.all([...state.peers.keys()].map(askRoom)));
      const inSync = (existing && wanted > 0 && replicatedVolumes.get(state, id)?.inSync) || [];
      const machines = usableMachines(peer, rooms, plan);
      const preferred = (set && runsOn(state, set)) ?? newestBackup(set)?.source;
      const own = machines.find(({ id }) => id === preferred) ?? machines[0];
      const needs = spaceNeeds(
        { bytes, replication: spec.replication, backup: spec.backup },
        machines.map((machine) => ({
          ...machine,
          runsTask: machine === own,
          hasBackup: existing?.holders.includes(machine.id) === true,
          hasLiveCopy: inSync.includes(machine.id),
        })),
      );
      if (needs.machines.length > 0 && (bytes >= PLANNED_BYTES.always || !needs.fits))
        plan.push({
          set: id,
          bytes,
          isUpload: uploadBytes > 0,
          ...(needs as Omit<SpacePlan[number], 'set' | 'bytes' | 'isUpload'>),
        });
    }
  }
  return plan;
}

/** The live machines that have reported their disk, with what `plan` leaves of it. Those that can run tasks and have most room come first. */
function usableMachines(
  peer: Peer,
  rooms: Rooms,
  plan: SpacePlan,
): (Omit<SpaceMachine, 'runsTask'> & { readonly id: NodeId })[] {
  const machines = [...peer.state().peers.values()].flatMap(({ nodeId: id, witness, availability }) => {
    const facts = peer.facts().get(id);
    const isAlive = id === peer.self || peer.members().get(id)?.status === 'alive';
    if (!facts?.resources.diskBytes || !isAlive || availability !== 'active') return [];
    const name = peerName(peer.state(), id);
    const taken = plan.flatMap(({ machines, bytes }) =>
      machines.flatMap((need) => (need.machine === name ? { ...need, bytes } : [])),
    );
    const [ledger, told] = [reportedLedger(facts), rooms.get(id)];
    const [reported, room] = [ledger.freeBytes + (told?.reclaimableBytes ?? 0), told?.backupRoomBytes];
    const freeBytes = Math.max(0, reported - taken.reduce((sum, { neededBytes }) => sum + neededBytes, 0));
    const backedUp = taken.reduce(
      (sum, one) => sum + (one.holds.includes('backup') ? one.neededBytes && one.bytes : 0),
      0,
    );
    const keepFreeBytes = told?.keepFreeBytes ?? Math.min(reserveFor('backup', ledger), reported);
    const backupRoomBytes = Math.min((room ?? reported) - backedUp, freeBytes - keepFreeBytes);
    const canReplicate = !witness && facts.resources.canReplicate === true;
    return { id, name, witness, freeBytes, backupRoomBytes, keepFreeBytes, canReplicate };
  });
  return machines.sort((a, b) => Number(Boolean(a.witness)) - Number(Boolean(b.witness)) || b.freeBytes - a.freeBytes);
}
