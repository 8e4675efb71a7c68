import { dataLocation, dataSetLocation } from '../../../core/state/data-location.ts';
import { taskNamed } from '../../../core/state/task-named.ts';
import type { ClusterState } from '../../../core/state/types.ts';
import { retry } from '../../../driver/retry.ts';
import { dataSetOf } from '../../../model/backups.ts';
import { clusterSupports } from '../../../model/cluster-version.ts';
import type { Command } from '../../../model/commands.ts';
import { TaskOrgError, toTaskOrgError } from '../../../model/errors.ts';
import { LIMITS } from '../../../model/limits.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { isRecord } from '../../../model/schema-check.ts';
import { isAddedOwner } from '../../../model/task-mounts.ts';
import type { TaskSpec } from '../../../model/task-spec.ts';
import { hasEnded } from '../core/volume-holds.ts';
import { stopWaves } from '../core/start-plan.ts';
import { type ApiContext, commitAndApply } from '../../../services/api/context.ts';
import { withDefaultReplication } from '../../../services/api/default-replication.ts';
import { withDefaultRetention } from '../../../services/api/default-retention.ts';
import { untilGone } from '../../../services/api/stop-task.ts';
import { requireSaved } from '../../../services/saved-volume.ts';
import { TRANSFER_VERSION, type Transfer } from '../../mounts/core.ts';
import { arrivals, liveHolder, type Move, planTransfer, type VolumeTransfers } from '../../mounts/service.ts';
import { stacks, stackTasks } from '../model.ts';

// Deploys a change in which volumes get another holder. The safety argument is in src/features/mounts/README.md.

/** How long a step is repeated after errors that may pass, such as an election. */
const RETRY = { forMs: 30_000, pauseMs: 250 };

export interface Regrouping {
  /** The requested specs, and those of other services that have to stop for the move. */
  readonly specs: readonly TaskSpec[];
  readonly moves: readonly Move[];
  /** Tasks whose data is read or replaced. */
  readonly holders: readonly string[];
  readonly stopped: readonly TaskRecord[];
  /** Services that were not requested and did not run. */
  readonly keepStopped: readonly string[];
  readonly formerOwners: readonly string[];
  readonly warnings: readonly string[];
}

/** A member is never replicated itself. Said explicitly, so that it does not keep the setting that it had alone. */
export const withoutOwnReplication = (document: unknown): unknown =>
  isRecord(document) && document.group !== undefined && document.service !== undefined
    ? { replication: 'none', ...document }
    : document;

/** Undefined if no data changes tasks. `documents`: those of `specs`. Changes nothing. */
export async function planRegrouping(
  api: ApiContext,
  volumes: VolumeTransfers,
  change: { readonly stack: string; readonly specs: readonly TaskSpec[]; readonly remove: readonly string[] },
  documents: readonly unknown[],
): Promise<Regrouping | undefined> {
  const { stack } = change;
  const { peer } = api.driver;
  if (!clusterSupports(peer.state(), TRANSFER_VERSION)) return undefined;
  const unheld = arrivals(peer.state(), stack, change.specs)
    .filter(({ volume, to }) => to.backup !== undefined && liveHolder(peer.state(), stack, volume) === undefined)
    .map(({ volume }) => volume);
  const stored = await volumes.locate(stack, unheld, stacks.get(peer.state(), stack)?.volumeHolders);
  const state = peer.state();
  const { moves, regrouped } = planTransfer(state, { ...change, stored });
  if (moves.length === 0) return undefined;
  const holders = [...new Set(moves.flatMap(({ from, to }) => [from, to]))];
  const isIn = (specs: readonly TaskSpec[], { spec }: TaskRecord): boolean =>
    specs.some(({ name }) => name === spec.name);
  const stopped = stackTasks(state, stack).filter(
    (task) =>
      holders.includes(task.spec.name) ||
      isIn(regrouped, task) ||
      (holders.includes(task.spec.group ?? '') && !hasEnded(task)),
  );
  const oneOff = stopped.find(({ spec }) => spec.service === undefined && spec.group !== undefined);
  if (oneOff !== undefined)
    throw new TaskOrgError(
      'refused',
      `the volumes of ${oneOff.spec.group} have to move, but ${oneOff.spec.name} uses them`,
      {
        hint: `nothing was changed; wait until it ends, or run task-org rm -f ${oneOff.spec.name}`,
      },
    );
  // Even if an ended one-off task still names it: it would go on declaring volumes whose data it no longer has.
  const formerOwners = stopped
    .filter((task) => isAddedOwner(task.spec) && !isIn(change.specs, task))
    .map(({ spec }) => spec.name);
  const replaced = (name: string): boolean => change.remove.includes(name) || formerOwners.includes(name);
  const others = stopped.filter((task) => !isIn(change.specs, task) && !replaced(task.spec.name));
  const specs = [
    ...change.specs.map((spec, i) => inheritReplication(state, spec, documents[i], moves)),
    ...others.map(({ spec }) => regrouped.find(({ name }) => name === spec.name) ?? spec),
  ];
  const keepStopped = others
    .filter((task) => task.desired === 'stopped' || hasEnded(task))
    .map(({ spec }) => spec.name);
  const warnings = [...Map.groupBy(moves, ({ from, to }) => `from ${from} to ${to}`)].map(([route, some]) => {
    const names = some.map(({ volume, member }) => volume ?? `the image volumes of ${member}`);
    return `the data of ${names.join(', ')} moves ${route}; the services that use it stop meanwhile`;
  });
  return { specs, moves, holders, stopped, keepStopped, formerOwners, warnings };
}

/** Data stays replicated until a document says `none`, also under another task. */
function inheritReplication(state: ClusterState, spec: TaskSpec, document: unknown, moves: readonly Move[]): TaskSpec {
  const source = moves.find(
    ({ from, to }) =>
      to === spec.name &&
      (taskNamed(state, from)?.spec.replication ?? dataSetLocation(state, dataSetOf(from, 0)).kind === 'replicated'),
  )?.from;
  if (source === undefined || spec.replication !== undefined) return spec;
  const inherited = withDefaultReplication(state, { ...spec, name: source }, document, taskNamed(state, source)?.spec);
  return withDefaultRetention(state, { ...inherited, name: spec.name }, document);
}

async function retrying<T>({ clock }: ApiContext, work: () => Promise<T>): Promise<T> {
  const until = clock.mono() + RETRY.forMs;
  const retryIf = (error: unknown): boolean => toTaskOrgError(error).retryable && clock.mono() <= until;
  return await retry(work, { pauseMs: RETRY.pauseMs, retryIf });
}

/**
 * Stops the tasks, builds their new data, and proposes the commands of `deploymentWith`. It goes on if the client disconnects.
 * If it fails, no data has changed, and the tasks that ran are started again.
 */
export async function deployWithTransfer(
  api: ApiContext,
  volumes: VolumeTransfers,
  stack: string,
  { specs, moves, holders, stopped }: Regrouping,
  deploymentWith: (transfer: Transfer) => Command[],
): Promise<void> {
  const signal = AbortSignal.timeout(LIMITS.dataWorkMs);
  const propose = (command: Command) => retrying(api, () => commitAndApply(api, `stack ${stack}`, command));
  const desire = ({ id }: TaskRecord, desired: TaskRecord['desired']) =>
    propose({ type: 'task.desire', by: api.self, at: api.clock.wall(), taskId: id, desired, restart: false });
  for (const name of holders) lastMachine(api, name);
  await volumes.prefetch(moves, signal);
  try {
    for (const wave of stopWaves(stopped)) {
      for (const task of wave) await desire(task, 'stopped');
      await Promise.all(wave.map((task) => untilGone(api, task)));
    }
    for (const name of holders) await retrying(api, () => requireBackedUp(api, volumes, name, signal));
    for (const command of deploymentWith(await volumes.build(moves, specs, signal))) await propose(command);
  } catch (error) {
    for (const task of stopped.filter((one) => one.desired === 'running' && !hasEnded(one)))
      await desire(task, 'running').catch((cause: unknown) =>
        api.log.warn({ task: task.spec.name, error: String(cause) }, 'a task stays stopped after a failed deployment'),
      );
    throw error;
  }
}

/** The machine that may have writes that are in no backup. Throws if it cannot be asked. */
function lastMachine({ driver: { peer } }: ApiContext, name: string) {
  const state = peer.state();
  const task = taskNamed(state, name);
  const data = task && dataLocation(state, task);
  const node = data?.kind === 'backup' ? data.places?.ranLast : undefined;
  const machine = node && state.peers.get(node);
  if (machine === undefined || node === peer.self || peer.members().get(machine.nodeId)?.status === 'alive')
    return machine?.nodeId;
  throw new TaskOrgError(
    'refused',
    `the volumes of ${name} have to move, but ${machine.name} ran it last and does not answer`,
    {
      hint: `nothing was changed; deploy again once that machine is back or ${name} runs on another (task-org start ${name})`,
    },
  );
}

async function requireBackedUp(
  api: ApiContext,
  volumes: VolumeTransfers,
  name: string,
  signal: AbortSignal,
): Promise<void> {
  const set = dataSetOf(name, 0);
  const node = lastMachine(api, name);
  if (node !== undefined) await volumes.saveStopped(set, node, signal);
  // The other machine's backup must be in these records too.
  if (!(await api.driver.readCurrent()).ok)
    throw new TaskOrgError('no_master', 'no master answers', { retryable: true });
  await requireSaved(api.driver.peer, set, signal);
}
