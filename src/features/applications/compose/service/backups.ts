import { commonInstants, recordInstant } from '#core/backup/instants.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { eventsOf, pointId, STACK_EVENTS_VERSION } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type BackupRecord, type ChunkId, type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { writtenHostPaths } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { MAX_INSTANT_SETS } from '#model/instants.ts';
import { LIMITS } from '#model/limits.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { writtenShares } from '#model/shares.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf, settleAll } from '#services/api/context.ts';
import { expectNoTestStack } from '#services/api/expect-no-test-stack.ts';
import { saveLastWrites } from '#services/api/last-writes.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { expectStoppable, replaceData } from '#services/api/replace-data.ts';
import { type BackupView, ReplacedData } from '#services/api/schemas-data.ts';
import { untilGone } from '#services/api/stop-task.ts';
import { isThere } from '#services/api/task-data.ts';
import { findBackup, findSlot, type SlotData, viewBackups } from '#services/api/views-data.ts';
import { nodeName } from '#services/api/views.ts';
import { requireSaved } from '#services/saved-volume.ts';
import { choiceRefusal, chooseBackups } from '#features/data/backup/core.ts';
import { StackBackup, StackHistory, StackRestoreRequest } from '#features/data/backup/schemas.ts';
import { backUpSlot, expectMountedVolumes, pinBackup } from '#features/data/backup/service.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { dataOwnersOf, stackTasks } from '../model.ts';
import { stopWavesKeepingEnded } from '../core/start-plan.ts';
import { StackParams as params } from '../schemas.ts';
import { findStack } from './lifecycle.ts';

// Backs up and restores all data sets of a stack together.

type PartsIn = VolumeTransfers['partsIn'];

const NEVER = new AbortController().signal;

export function stackBackupRoutes(app: Routes, api: ApiContext, partsIn: PartsIn): void {
  app.get(
    '/stacks/:name/backups',
    route('viewer', 'Backups and branches of every data set of a stack', StackHistory, { params }),
    async ({ params: { name } }): Promise<StackHistory> => {
      const { tasks, slots, warnings } = await dataOf(api, name);
      return {
        items: slots.map((slot) => ({ id: slot.id, kept: viewBackups(api.driver.peer, slot) })),
        instants: commonInstants(slots.length > 1 ? slots.map(({ set }) => set) : []).map(
          ({ at, roots, isManual }) => ({
            at,
            backups: [...roots],
            isManual: isManual === true,
          }),
        ),
        running: tasks.filter(isActive).map(({ spec }) => spec.name),
        warnings,
      };
    },
  );
  app.post(
    '/stacks/:name/backup',
    route('operator', 'Take a manual backup of every data set of a stack', StackBackup, { params }),
    ({ params: { name } }) => backUpStack(api, name),
  );
  app.post(
    '/stacks/:name/restore',
    route(
      'operator',
      'Restore only the data of a stack, for all data sets or none; the present data becomes an undo point',
      ReplacedData,
      { params, body: StackRestoreRequest },
    ),
    ({ params: { name }, body }) => restoreStack(api, name, body, partsIn),
  );
}

function machineOf({ task, slot }: SlotData): NodeId | undefined {
  const state = task?.slots[slot]?.state;
  return state?.kind === 'assigned' ? state.node : undefined;
}

/** A warning about the task's data that is in none of its stack's data sets. */
export function pathsLeftOut(state: ClusterState, task: TaskRecord): string[] {
  const { spec } = task;
  const paths = [...dataLocation(state, task).leftBehind, ...writtenHostPaths(spec), ...writtenShares(spec)];
  return paths.length === 0 ? [] : [`${paths.join(', ')} of ${spec.name} is left out: it is in no volume`];
}

/** The data sets of the stack's tasks; after `down`, those that they left. */
async function dataOf(api: ApiContext, name: string) {
  const { peer } = api.driver;
  expectOk(await api.driver.readCurrent(), `stack ${name}`);
  const state = peer.state();
  expectNoTestStack(state, name);
  const owners = dataOwnersOf(state, name);
  const tasks = owners.length > 0 ? stackTasks(state, name) : findStack(api, name);
  const ids: DataSetId[] =
    tasks.length === 0
      ? owners.flatMap((owner) => dataSetsOf(state, owner).map(({ id }) => id))
      : tasks.flatMap(({ spec, slots }) => (spec.backup ? slots.map(({ slot }) => dataSetOf(spec.name, slot)) : []));
  const all = ids.map((id) => findSlot(peer, id));
  const isOffsite = ({ task }: SlotData): boolean => isOffsiteOnly(task?.spec);
  const slots = all.filter((slot) => !isOffsite(slot) && (newestBackup(slot.set) ?? machineOf(slot)) !== undefined);
  if (slots.length === 0)
    throw new TaskOrgError('refused', `stack ${name} has no data that is backed up`, {
      hint: 'task-org compose up --dry-run lists its mounts',
    });
  const warnings = [
    ...all
      .filter((slot) => !slots.includes(slot))
      .map(
        (slot) =>
          `${slot.id} is left out: ${isOffsite(slot) ? 'its backups are only off-site' : 'it has no backup, and does not run'}`,
      ),
    ...tasks.flatMap((task) => pathsLeftOut(state, task)),
  ];
  return { tasks, slots, warnings };
}

/** Data that has not changed keeps its old backup, so only an instant says which definition of the stack the owner has saved. */
async function markPoint(api: ApiContext, name: string, taken: readonly BackupView[]): Promise<string | undefined> {
  const { state } = api.driver.peer;
  if (!clusterSupports(state(), STACK_EVENTS_VERSION) || taken.length > MAX_INSTANT_SETS) return undefined;
  const backups = taken.map(({ set, id }) => ({ set: set as DataSetId, root: id as ChunkId }));
  const find = () =>
    commonInstants(backups.map(({ set }) => state().dataSets.get(set))).findLast(
      ({ at, isManual, roots }) =>
        isManual && at > (eventsOf(state(), name).at(-1)?.at ?? 0) && backups.every(({ root }, i) => root === roots[i]),
    );
  const meta = metaOf(api);
  if (find() === undefined)
    await commitAndApply(api, `stack ${name}`, recordInstant.create(meta, { at: meta.at, backups, isManual: true }));
  const instant = find();
  return instant && pointId(instant.index);
}

/** Without a common instant, each data set is still backed up, and all that run count as `changing`. */
async function backUpStack(api: ApiContext, name: string): Promise<StackBackup> {
  const { peer } = api.driver;
  const { slots, warnings } = await dataOf(api, name);
  const running = slots.filter((slot) => machineOf(slot) !== undefined);
  const idle = slots.filter((slot) => machineOf(slot) === undefined);
  for (const { id, task, slot } of idle) {
    if (task?.desired === 'running' && !['finished', 'failed'].includes(task.slots[slot]?.state.kind ?? ''))
      throw new TaskOrgError('refused', `${id} waits for a machine, so its latest writes cannot be backed up`, {
        hint: `task-org why ${task.spec.name}`,
      });
    // Other replicas of a task that is not stopped may run on.
    if (task !== undefined && !isActive(task)) await untilGone(api, task);
    if (!isActive(task))
      warnings.push(...(await saveLastWrites(api, id, { ifUnsaved: 'start it, and back it up while it runs' })));
    else await requireSaved(peer, id, NEVER);
  }
  const begunAt = api.clock.mono();
  const { roots, at } = await api.data.takeInstant(name, true);
  await api.driver.readCurrent();
  const items = await settleAll(
    slots.map(async (slot): Promise<BackupView[]> => {
      const { id } = slot;
      if (!roots.has(id) && running.includes(slot)) {
        const { backup, warning } = await backUpSlot(api, slot, { pin: true });
        warnings.push(...(warning === undefined ? [] : [warning]));
        return [backup];
      }
      const { root } = findBackup(findSlot(peer, id), roots.get(id));
      const obstacle = await pinBackup(api, id, root);
      if (obstacle !== undefined) warnings.push(`the backup of ${id} will expire like an automatic one: ${obstacle}`);
      await api.driver.readCurrent();
      return viewBackups(peer, findSlot(peer, id)).filter((backup) => backup.id === root);
    }),
  );
  const backups = items.flat().sort((a, b) => a.set.localeCompare(b.set));
  const changing = at === undefined ? running.map(({ id }) => id) : [];
  const point = changing.length <= 1 ? await markPoint(api, name, backups) : undefined;
  return {
    items: backups,
    changing,
    ...(point && { point }),
    windowMs: Math.ceil(api.clock.mono() - begunAt),
    warnings,
  };
}

/** Throws refused unless the data set can continue from that backup now. */
export function expectRestorable(
  { driver: { peer } }: ApiContext,
  name: string,
  set: DataSetId,
  { root, holders }: BackupRecord,
): void {
  if (!holders.some(isThere(peer)))
    throw notChanged(
      name,
      `no machine that holds the backup of ${set} is up`,
      `start one of ${holders.map((id) => nodeName(peer, id)).join(', ')}`,
    );
  // The final backup of a running replica becomes a branch too.
  const problem = choiceRefusal(peer.state(), set, root, machineOf(findSlot(peer, set)) === undefined ? 0 : 1);
  if (problem !== undefined) throw notChanged(name, problem.reason, `task-org backup ls ${set}`);
}

const notChanged = (name: string, why: string, hint: string): TaskOrgError =>
  new TaskOrgError('refused', `stack ${name} was not changed: ${why}`, { hint });

/** Restores only the data. */
async function restoreStack(
  api: ApiContext,
  name: string,
  { backups }: StackRestoreRequest,
  partsIn: PartsIn,
): Promise<ReplacedData> {
  const { tasks, slots } = await dataOf(api, name);
  expectStoppable(tasks);
  if (backups.length !== slots.length || !slots.every(({ id }) => backups.some(({ set }) => set === id)))
    throw notChanged(
      name,
      `expected one backup for each of ${slots.map(({ id }) => id).join(', ')}`,
      'run the command again',
    );
  const choices: { set: DataSetId; root: ChunkId }[] = [];
  for (const slot of slots) {
    const backup = findBackup(slot, backups.find(({ set }) => set === slot.id)?.backup);
    expectRestorable(api, name, slot.id, backup);
    await expectMountedVolumes(slot, backup, (one) => partsIn(one, AbortSignal.timeout(LIMITS.dataWorkMs)));
    choices.push({ set: slot.id, root: backup.root });
  }
  const instants = commonInstants(slots.map(({ set }) => set));
  return await replaceData(api, {
    what: `restore of stack ${name}`,
    kind: 'restore',
    stop: stopWavesKeepingEnded(tasks),
    sets: slots.map(({ id }) => id),
    targets: choices,
    readsData: false,
    stack: { isOneInstant: instants.some(({ roots }) => choices.every(({ root }, i) => root === roots[i])) },
    stage: () => [chooseBackups.create(metaOf(api), { choices })],
  });
}
