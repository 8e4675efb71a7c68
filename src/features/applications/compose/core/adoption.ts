import { type Static, Type } from 'typebox';
import { AdoptionChoices, Attempt, adoptions, holderChoice, whyNotRunnable } from '#core/state/adoptions.ts';
import { discardVolume, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { type Refusal, refused } from '#core/state/results.ts';
import { createHash, stableText } from '#core/state/stable.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { putTask } from '#core/state/change.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { dataSetOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { Closed, NodeIdSchema, Str } from '#model/record-schemas.ts';
import { isReproducible, ownMounts } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { DOCKER_RESTARTS_VERSION } from '#model/task-stack.ts';
import { stackTasks } from '../model.ts';
import { volumesOnlySpec } from './volume-holds.ts';

// An adoption deploys twice: first tasks that only hold the volumes, and then the services that replace them.

export const StartAdopted = Closed({ step: Type.Literal('start'), attempt: Attempt, basis: Str(64) });
export const AdoptionStep = Type.Union([
  Closed({ step: Type.Literal('copy'), attempt: Attempt, node: NodeIdSchema, choices: AdoptionChoices }),
  StartAdopted,
]);
export type AdoptionStep = Static<typeof AdoptionStep>;

/** Services without data get a holder too, so that they also start on the machine that has their images and ran them. */
export function holderSpecs(specs: readonly TaskSpec[], node: NodeId, choices?: AdoptionChoices): TaskSpec[] {
  return specs
    .filter(({ group, mode, replicas }) => group === undefined && mode !== 'global' && replicas > 0)
    .map(({ binds: _binds, domains: _domains, socketView: _view, ...spec }) =>
      volumesOnlySpec({
        ...spec,
        constraints: [...spec.constraints, `node.id==${holderChoice(choices, spec.name)?.node ?? node}`],
        // Project files are delivered when the service starts, since Docker may still change them.
        volumes: ownMounts(spec)
          .filter((one) => !isReproducible(one))
          .map(({ seed: _seed, ...volume }) => volume),
      }),
    );
}

/** Returns a version that changes whenever files in a holder's volumes may have been lost or replaced. */
export function holdersVersion(state: ClusterState, stack: string): string {
  const hash = createHash();
  for (const { id, spec, slots } of stackTasks(state, stack).filter((task) => task.spec.volumes.length > 0)) {
    const volume = replicatedVolumes.get(state, dataSetOf(spec.name, 0));
    hash.add(stableText([id, spec.replication ? [volume?.id, volume?.mountId] : slots[0]?.generation]));
  }
  return hash.digest();
}

export function adoptionRefusal(state: ClusterState, stack: string, step?: AdoptionStep): Refusal | undefined {
  const { phase, attempt } = adoptions.get(state, stack) ?? {};
  if (phase === 'starting') return refused('refused', `stack ${stack} is being adopted; wait until that has ended`);
  if (step === undefined) {
    const reason = whyNotRunnable(state, stack);
    return reason === undefined ? undefined : refused('refused', reason);
  }
  if (step.step === 'copy')
    return stackTasks(state, stack).every(({ spec }) => spec.volumesOnly && phase === 'copying')
      ? undefined
      : refused('refused', `the cluster has a stack ${stack} already`);
  if (phase !== 'copying' || attempt !== step.attempt) return refused('refused', 'the adoption was cancelled');
  return step.basis === holdersVersion(state, stack)
    ? undefined
    : refused('stale', 'a volume was mounted again after the copy');
}

/** Call this before the tasks change. The caller ensures that any discarded volume is backed up or only a partial copy. */
export function applyAdoption(change: Change, stack: string, step: AdoptionStep, specs: readonly TaskSpec[]): void {
  const { state, at } = change;
  const before = adoptions.get(state, stack);
  if (step.step === 'start') {
    if (before !== undefined) adoptions.put(change, stack, { ...before, phase: 'starting', at });
    return;
  }
  const { attempt, node, choices } = step;
  adoptions.put(change, stack, { phase: 'copying', attempt, node, at, choices });
  // A holder could not start where there is no copy of its volume.
  for (const { name } of specs) {
    const [set, holder] = [dataSetOf(name, 0), holderChoice(choices, name)?.node ?? node];
    if (replicatedVolumes.get(state, set)?.inSync.includes(holder) === false) discardVolume(change, set);
  }
}

/** An adoption asks not to start a dependency of the tasks that it starts only if that had exited with 0. */
export function completedUnderDocker(
  state: ClusterState,
  specs: readonly TaskSpec[],
  keepStopped: readonly string[] = [],
): string[] {
  if (!logHasReached(state, DOCKER_RESTARTS_VERSION)) return [];
  const needed = specs.flatMap(({ name, dependsOn = [] }) => (keepStopped.includes(name) ? [] : dependsOn));
  return keepStopped.filter((name) => needed.some(({ task }) => task === name));
}

/** Ends a service before its first start. Unlike a stopped one, it lets its dependents start, and runs when it changes. */
export function markFinished(change: Change, name: string): void {
  const task = taskNamed(change.state, name);
  if (task === undefined) return;
  const state = { kind: 'finished', node: change.by, exitCode: 0, error: '', at: change.at } as const;
  putTask(change, task, { ...task, slots: task.slots.map((slot) => ({ ...slot, state })) });
}
