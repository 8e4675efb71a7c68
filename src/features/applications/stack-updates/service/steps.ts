import { ownerOf } from '#core/state/apply-data.ts';
import { isTunnel } from '#core/state/exposure.ts';
import { replacementOf, replacements } from '#core/state/replacements.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { backupOf, dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { currentPins, imageFor, releasePins, replacesImage } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { hasEnded, isActive, type TaskRecord } from '#model/records.ts';
import type { TrialResult } from '#model/test-stacks.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf, retrying, settleAll } from '#services/api/context.ts';
import { replaceData } from '#services/api/replace-data.ts';
import { isThere } from '#services/api/task-data.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { backUpWhileRunning, stopWavesKeepingEnded } from '#features/applications/compose/service.ts';
import { firstSeenAt, imageSightings } from '#features/applications/images/core.ts';
import type { ImageService } from '#features/applications/images/service.ts';
import { writesData } from '#features/applications/rolling-updates/core.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { advanceUpdate, type Step, targetOf } from '../core/commands.ts';
import { editedTasks, namesWith } from '../core/edits.ts';
import { isHealthy, isStarting } from '../core/health.ts';
import { needsPolicy } from '../core/lent-policies.ts';
import { type Now, waitingFor } from '../core/minimum-age.ts';
import {
  dataSetsIn,
  definitionOf,
  failedAmong,
  fingerprintsOf,
  isStopped,
  pausedUpdate,
  serviceName,
  servicesOf,
  stackVersion,
  tasksNamed,
  withOwners,
  whyImageStays,
  whyNoRoom,
} from '../core/plan.ts';
import { dataElsewhere } from '../core/reach.ts';
import { describeExpectation } from '../core/text.ts';
import { isTrialDue, type Versions } from '../core/trials.ts';
import {
  activeUpdates,
  type Edit,
  endedUpdates,
  fitted,
  isAt,
  STOPPED_SERVICES_VERSION,
  type Update,
} from '../model.ts';
import { mayBeProgram, newReadOnlyFiles } from './read-only-edits.ts';
import { takeTurn } from './turns.ts';
import type { CheckVolumes } from './volume-check.ts';
import { reportsOf, whyWaiting } from './waiting.ts';

// The steps of an update that pull images or stop the stack. The master runs them, and a new master runs them again.

/** Runs a stack's next version on a test stack. It removes that before it settles, also when `signal` aborts. */
export type TryUpdate = (trial: {
  readonly stack: string;
  /** The stack's whole set of specs after the update, with pins, as they would be stored. */
  readonly specs: readonly TaskSpec[];
  readonly waitTimeoutMs: number;
  onProgress(text: string): void;
  readonly signal: AbortSignal;
}) => Promise<TrialResult>;

export interface Work {
  readonly api: ApiContext;
  readonly images: ImageService['operations'];
  readonly checkVolumes: CheckVolumes;
  readonly changedFiles: VolumeTransfers['changedFiles'];
  readonly tryUpdate: TryUpdate;
  readonly now: () => Now;
  readonly stack: string;
  readonly update: Update;
  readonly signal: AbortSignal;
  /** How often this master has stopped the stack for the update's present step. */
  readonly stops: { count: number };
}

const commandOf = ({ api, stack, update }: Work, step: Step) =>
  advanceUpdate.create(metaOf(api), { ...targetOf(stack, update), step });

export const propose = (work: Work, step: Step): Promise<void> =>
  commitAndApply(work.api, `update of stack ${work.stack}`, commandOf(work, step));

export const end = (work: Work, state: Update['state'], reason: string): Promise<void> =>
  propose(work, { action: 'end', state, reason: fitted(reason) });

/** Skips a commit's update so that its follower begins it again. Resolves with false for any other update. */
export async function postpone(work: Work, reason: string, isAfterError = false): Promise<boolean> {
  const { update } = work;
  if (update.state !== 'preparing' || update.edit?.commit === undefined) return false;
  await propose(work, { action: 'postpone', reason: fitted(reason), ...(isAfterError && { isAfterError }) });
  return true;
}

/** Records the progress of an update in the state `preparing`. */
export async function report(work: Work, text: string): Promise<void> {
  const reason = fitted(text);
  if (activeUpdates.get(work.api.driver.peer.state(), work.stack)?.reason !== reason)
    await propose(work, { action: 'progress', reason });
}

/** False once the update has moved on, as under another master. */
const isCurrent = ({ api, stack, update }: Work): boolean =>
  isAt(activeUpdates.get(api.driver.peer.state(), stack), update);

export const isDue = (work: Work): boolean =>
  work.api.driver.peer.leader() === work.api.driver.peer.self && isCurrent(work);

function expectCurrent(work: Work): void {
  if (!isCurrent(work)) throw new TaskOrgError('refused', 'the update has moved on');
}

/** Pulls the images, and returns the specs whose version differs. */
async function pullImages(work: Work, tasks: readonly TaskRecord[]) {
  const { api, images, signal } = work;
  const warnings: string[] = [];
  const specs: TaskSpec[] = [];
  for (const [image, users] of Map.groupBy(tasks, ({ spec }) => spec.image)) {
    await report(work, `pulling ${image}`);
    warnings.push(...(await images.pull({ image }, () => {}, signal, { keepsHeldPins: true })).warnings);
    for (const { spec } of users) {
      const next = await api.images.resolve(spec, { ...spec, imagePins: releasePins(spec.imagePins ?? []) });
      const [reference, fingerprints, state] = [normalizeImage(image), fingerprintsOf(next), api.driver.peer.state()];
      // A tag that returns to the running version withdraws the newer one, whose age must then stop counting.
      const hasReturned =
        imageSightings.get(state, reference) && firstSeenAt(state, reference, fingerprints) === undefined;
      if (replacesImage(spec, next)) specs.push(next);
      else if (!hasReturned) continue;
      const builtAt = Math.max(0, ...currentPins(next).map((pin) => pin.builtAt));
      await propose(work, { action: 'pulled', reference, fingerprints, builtAt });
    }
  }
  return { specs, warnings };
}

/**
 * Pulls the images of the services that the update covers. Stopped services come along with a running one, or they would return on
 * their old images to data that the new versions have converted. Undefined if no running service can be updated.
 */
async function findNewVersions(work: Work) {
  const state = work.api.driver.peer.state();
  const { services } = work.update.request;
  const all = servicesOf(state, work.stack).filter(({ spec }) => spec.service && whyImageStays(spec) === undefined);
  const running = all.filter((task) => task.desired === 'running' && (services?.includes(serviceName(task)) ?? true));
  if (running.length === 0) return undefined;
  const stopped = clusterSupports(state, STOPPED_SERVICES_VERSION)
    ? all.filter(({ desired }) => desired === 'stopped')
    : [];
  const sharing = stopped.filter(({ spec }) => running.some((task) => task.spec.image === spec.image));
  const found = await pullImages(work, [...running, ...sharing]);
  if (!found.specs.some(({ name }) => running.some(({ spec }) => spec.name === name))) return { ...found, specs: [] };
  const others = await pullImages(work, services ? [] : stopped.filter((task) => !sharing.includes(task)));
  return { specs: [...found.specs, ...others.specs], warnings: [...found.warnings, ...others.warnings] };
}

/** The machines in reach that run the task. For a stopped task, one that runs another container of its stack. */
function placesOf({ api, stack }: Work, task: TaskRecord): { readonly slot: number; readonly node: NodeId }[] {
  const running = ({ slots }: TaskRecord) =>
    slots.flatMap(({ slot, state }) =>
      'node' in state && reportsOf(api).isAlive(state.node) ? { slot, node: state.node } : [],
    );
  if (task.desired === 'running' || task.slots.length === 0 || !writesData(task)) return running(task);
  const containers = servicesOf(api.driver.peer.state(), stack).filter(({ spec }) => spec.runtime === 'docker');
  const [place] = [task, ...containers].flatMap(running);
  return place === undefined ? [] : [{ slot: 0, node: place.node }];
}

/** Copies the images to the stack's machines before the downtime. Returns the problem if a new image would leave data behind. */
async function deliverImages(work: Work, specs: readonly TaskSpec[]): Promise<string | undefined> {
  const { api, images, update, signal } = work;
  const { peer } = api.driver;
  for (const spec of specs) {
    const task = taskNamed(peer.state(), spec.name);
    const places = task === undefined ? [] : placesOf(work, task);
    const bring = (node: NodeId) =>
      images.bring(imageFor(spec, peer.facts().get(node)?.arch ?? ''), node, () => {}, signal);
    const deliveries = [...new Set(places.map(({ node }) => node))].map(bring);
    // The machine also fetches the image when the task starts, but a failure at that point would count against a commit.
    await (update.edit?.commit ? settleAll(deliveries) : Promise.allSettled(deliveries));
    if (update.request.force || task === undefined || !writesData(task)) continue;
    await Promise.all(deliveries);
    for (const { slot, node } of places) {
      const problem = await work.checkVolumes(node, spec, slot, signal);
      if (problem !== undefined)
        return `${problem}. Move the data as the image's release notes say, or update all the same with --force`;
    }
  }
  return undefined;
}

/** Backs up the assigned replicas of the tasks that have a backup policy. */
async function backUp({ api, signal }: Work, tasks: readonly TaskRecord[]): Promise<void> {
  for (const { spec, slots } of tasks)
    for (const { slot, state } of slots)
      if (spec.backup !== undefined && !isOffsiteOnly(spec) && state.kind === 'assigned')
        await retrying(api, () => api.data.backUpNow(dataSetOf(spec.name, slot), state.node, signal));
}

/** Takes the backups that a failover of the new versions starts from. A replicated volume fails over with all its writes. */
export async function backUpNewData(work: Work): Promise<undefined> {
  const { applied, lent = [] } = work.update;
  const { tasks = [], delayed = [], elsewhere } = applied ?? {};
  const own = tasks.filter((name) => !delayed.includes(name) && !lent.includes(name));
  const state = work.api.driver.peer.state();
  const owners = withOwners(state, tasksNamed(state, [...own, ...(elsewhere?.tasks ?? [])]));
  await backUp(
    work,
    owners.filter(({ spec }) => spec.replication === undefined),
  );
  await propose(work, { action: 'back-up', newBackup: 'taken' });
}

/** Pulls only the images that no machine has, as a deployment would. */
async function prepareEdit(work: Work, edit: Edit): Promise<Versions | string | undefined> {
  const { api, images, stack, signal } = work;
  const { state } = api.driver.peer;
  const basis = stackVersion(state(), stack);
  if (edit.basis !== definitionOf(state(), stack)) {
    const reason = 'the stack was changed meanwhile';
    return void ((await postpone(work, reason)) || (await end(work, 'skipped', reason)));
  }
  const specs: TaskSpec[] = [];
  for (const { spec } of editedTasks(state(), stack).filter((task) => task.spec.runtime === 'docker')) {
    const known = spec.imagePins ? spec : await api.images.resolve(spec);
    if (known.imagePins === undefined) {
      await report(work, `pulling ${spec.image}`);
      await images.pull({ image: spec.image }, () => {}, signal, { keepsHeldPins: true });
    }
    specs.push(known.imagePins ? known : await api.images.resolve(spec));
  }
  const replacing = specs.filter((spec) => replacesImage(taskNamed(state(), spec.name)?.spec ?? spec, spec));
  if (replacing.length > 0) await report(work, 'copying the images to its machines');
  const problem = await deliverImages(work, replacing);
  if (problem !== undefined) return void (await end(work, 'skipped', problem));
  return isStopped(state(), stack) ? 'it is stopped' : { specs, basis };
}

/** Stops the stack if it has data, and records the new versions. Returns an obstacle if the caller has to try again later. */
export async function deploy(work: Work, versions: Versions): Promise<string | undefined> {
  const { api, stack, update, signal } = work;
  const { state } = api.driver.peer;
  if (isTrialDue(state(), stack, versions)) return 'the stack was changed';
  if (update.edit === undefined) return await applyVersions(work, versions);
  if (update.edit.commit !== undefined) await takeTurn(api, stack, signal);
  // An earlier master may have stopped the stack. Its services would otherwise count as stopped by the user.
  if (servicesOf(state(), stack).some(({ id }) => replacementOf(state(), id))) return 'its services are starting again';
  return isStopped(state(), stack) ? 'it is stopped' : await applyVersions(work, versions);
}

/** Pulls the new images, or those of the edit. Returns the versions, an obstacle, or undefined if the update has ended. */
export async function prepare(work: Work): Promise<Versions | string | undefined> {
  const { api, stack, update } = work;
  if (update.edit !== undefined) return await prepareEdit(work, update.edit);
  const { state } = api.driver.peer;
  const { retry, minAgeMs } = update.request;
  const basis = stackVersion(state(), stack);
  // A schedule would alert every night. A request during a pause also means to keep the present versions, and so ends the pause.
  const declined = update.isScheduled || pausedUpdate(state(), stack) ? 'unchanged' : 'skipped';
  if (isStopped(state(), stack)) return void (await end(work, declined, 'it is stopped'));
  const found = await findNewVersions(work);
  if (found === undefined) return void (await end(work, 'unchanged', 'no service has an image that can be updated'));
  const { specs, warnings } = found;
  const failed = retry ? [] : failedAmong(state(), stack, specs.flatMap(fingerprintsOf));
  const known = specs.filter((spec) => fingerprintsOf(spec).some((one) => failed.includes(one)));
  if (known.length > 0) {
    // Versions released together may need each other, so none is applied. `skipped` alerts the user that other services are held up.
    const isRunning = ({ name }: TaskSpec): boolean => taskNamed(state(), name)?.desired === 'running';
    const waiting = specs.filter((spec) => !known.includes(spec) && isRunning(spec)).map(({ service }) => service);
    const why = `the newest version of ${known.map(({ service }) => service).join(', ')} has failed or was undone before; --retry tries it again`;
    return void (await (waiting.length === 0
      ? end(work, declined, why)
      : end(work, 'skipped', `${why}, and compose update ${waiting.join(' ')} updates the others without it`)));
  }
  if (specs.length === 0) return void (await end(work, 'unchanged', warnings.join('; ')));
  // The versions that are old enough wait too, for the same reason.
  const waiting = minAgeMs === undefined ? undefined : waitingFor(state(), stack, specs, minAgeMs, work.now());
  if (waiting !== undefined) return void (await propose(work, { action: 'wait', waiting }));
  await report(work, 'copying the images to its machines');
  const problem = await deliverImages(work, specs);
  return problem === undefined ? { specs, basis } : void (await end(work, 'skipped', problem));
}

/** Throws if the backups would fail for lack of space, so that a commit which is tried again does not stop its stack in vain. */
async function expectRoomForBackups({ api, signal }: Work, tasks: readonly TaskRecord[]): Promise<void> {
  const state = api.driver.peer.state();
  const obstacle = whyNoRoom(state, dataSetsIn(tasks));
  if (obstacle !== undefined) throw new TaskOrgError('refused', obstacle);
  for (const set of dataSetsIn(tasks)) {
    const place = ownerOf(state, set)?.slot.state;
    if (place?.kind !== 'assigned') continue;
    await api.data.backUpAhead(set, place.node, signal).catch((cause: unknown) => {
      const { code, kind } = toTaskOrgError(cause);
      // The commit may be what repairs any other failure, such as that of a hook.
      if (code === 'disk_full' || kind === 'disk_error' || kind === 'over_quota' || kind === 'no_holder') throw cause;
    });
  }
}

const isRetriedCommit = ({ api, stack, update, stops }: Work): boolean =>
  update.edit?.commit !== undefined &&
  (stops.count > 0 || update.attempt > 1 || endedUpdates(api.driver.peer.state(), stack).at(-1)?.isAfterError === true);

/** Files that cannot be compared count as programs. */
async function changesOnlyReadFiles({ api, update, changedFiles, signal }: Work, specs: readonly TaskSpec[]) {
  const mounts = update.edit && newReadOnlyFiles(api.driver.peer.state(), update.edit, specs);
  for (const mount of mounts ?? []) {
    const files = await changedFiles(mount.from, mount.to, signal);
    if (files === undefined || files.some((file) => mayBeProgram(mount, file))) return false;
  }
  return mounts !== undefined;
}

async function applyVersions(work: Work, { specs, basis }: Versions): Promise<string | undefined> {
  const { api, stack, update } = work;
  const { state } = api.driver.peer;
  const running = (): TaskRecord[] => servicesOf(state(), stack).filter(({ desired }) => desired === 'running');
  const namesOf = (some: readonly TaskRecord[]): string[] => some.map(({ spec }) => spec.name);
  const names = update.edit?.changes.map(({ task }) => task) ?? specs.map(({ name }) => name);
  const changed = running().filter(({ spec }) => names.includes(spec.name));
  const edited = editedTasks(state(), stack);
  const takesStopped = !update.edit && changed.length > 0 && clusterSupports(state(), STOPPED_SERVICES_VERSION);
  const repinned = takesStopped ? tasksNamed(state(), names) : changed;
  const touched = [...repinned, ...edited];
  // A service that keeps failing is updated, since the new version may repair it.
  const starting = changed.find((task) => isStarting(reportsOf(api), task));
  if (update.isScheduled && starting) return `${serviceName(starting)} is still starting`;
  if (update.isScheduled && api.clock.wall() > update.deadline) return 'the pull took longer than the window';
  const isAsPlanned = basis === stackVersion(state(), stack) && (update.edit || repinned.length === specs.length);
  const obstacle = whyWaiting(api, stack, touched) ?? (isAsPlanned ? undefined : 'the stack was changed');
  if (obstacle !== undefined) return obstacle;
  const elsewhere = dataElsewhere(state(), touched);
  // A stopped database counts too: it may be started during a rolling update.
  const hasData =
    [...servicesOf(state(), stack), ...edited].some(writesData) &&
    !touched.every((task) => isTunnel(task) && !writesData(task));
  // A new stack has nothing to stop or to back up.
  const isAtStake = (hasData || elsewhere !== undefined) && servicesOf(state(), stack).length > 0;
  const isReadOnlyEdit = isAtStake && (await changesOnlyReadFiles(work, specs));
  // Even a configuration file may start a migration. The step records these backups as a point of the stack's history.
  if (isReadOnlyEdit) await backUpWhileRunning(api, stack, withOwners(state(), elsewhere ?? []));
  const step: Step = {
    action: 'apply',
    basis,
    images: specs.flatMap(({ name, imagePins }) => (imagePins ? { task: name, pins: [...imagePins] } : [])),
    isRolling: !isAtStake || isReadOnlyEdit,
    ...(isReadOnlyEdit && { isReadOnlyEdit }),
    tasks: namesOf(running()),
    healthy: namesOf(running().filter((task) => isHealthy(reportsOf(api), task))),
    ended: namesOf(running().filter(hasEnded)),
  };
  if (step.isRolling) return void (await propose(work, step));
  await report(
    work,
    `stopping it, and backing up its data${describeExpectation(activeUpdates.get(state(), stack)?.trial)}`,
  );
  if (running().some((task) => needsPolicy(state(), task))) await propose(work, { action: 'lend' });
  expectCurrent(work);
  const tasks = tasksNamed(state(), step.tasks);
  await replaceData(api, {
    what: `pre-update backup of stack ${stack}`,
    kind: 'update',
    ahead: async () => {
      // Other updates see this one only from here on, so two that exclude each other may both have got this far.
      const busy = whyWaiting(api, stack, touched);
      if (busy !== undefined) throw new TaskOrgError('busy', busy);
      if (isRetriedCommit(work))
        await expectRoomForBackups(work, withOwners(state(), [...tasks, ...(elsewhere ?? [])]));
      work.stops.count++;
    },
    stop: stopWavesKeepingEnded(tasks),
    sets: dataSetsIn(tasks),
    readsData: true,
    stage: async (id, [doubt]) => {
      // A rollback to an incomplete backup would take acknowledged writes away.
      if (doubt !== undefined) throw new TaskOrgError('unreachable', doubt, { retryable: true });
      await backUp(work, withOwners(state(), elsewhere ?? []));
      const { start } = replacements.get(state(), id) ?? {};
      const stopped = changed.find((task) => !hasEnded(task) && start?.includes(task.id) === false);
      if (stopped !== undefined) throw new TaskOrgError('refused', `${serviceName(stopped)} was stopped meanwhile`);
      return [commandOf(work, step)];
    },
  });
  return undefined;
}

export async function rollBack(work: Work): Promise<string | undefined> {
  const { api, stack, update } = work;
  const { peer } = api.driver;
  if (update.applied?.isRolling) return void (await propose(work, { action: 'revert' }));
  if (update.applied?.version !== stackVersion(peer.state(), stack))
    return void (await end(work, 'superseded', 'the stack was changed meanwhile'));
  const tasks = stackTasks(peer.state(), stack);
  const busy = tasks.find((task) => replacementOf(peer.state(), task.id) || (task.spec.oneOff && isActive(task)));
  if (busy !== undefined) return `${busy.spec.name} is in use by another command`;
  const backups = update.rollback?.withData ? update.applied.backups : [];
  const away = backups.find(
    ({ set, root }) => !backupOf(peer.state().dataSets.get(set), root)?.holders.some(isThere(peer)),
  );
  if (away !== undefined) return `no machine that holds the backup of ${away.set} is up`;
  expectCurrent(work);
  await replaceData(api, {
    what: `rollback of stack ${stack}`,
    kind: 'update',
    stop: stopWavesKeepingEnded(tasks),
    // The services that an edit added are removed, and keep their last writes.
    sets: [
      ...new Set([
        ...backups.map(({ set }) => set),
        ...dataSetsIn(tasksNamed(peer.state(), namesWith(update.edit, 'create'))),
      ]),
    ],
    targets: backups,
    isDown: update.applied.served === undefined,
    readsData: false,
    stage: () => [commandOf(work, { action: 'revert' })],
  });
  return undefined;
}
