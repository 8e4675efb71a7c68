import { Type } from 'typebox';
import { defineCommand } from '#core/state/descriptors.ts';
import { discardVolume } from '#core/state/replicated-volumes.ts';
import { OK, refused } from '#core/state/results.ts';
import {
  addStackEvent,
  dataSetsOfSpecs,
  newestData,
  presentSpecs,
  STACK_EVENT_LIMITS,
} from '#core/state/stack-events.ts';
import type { Change } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { currentPins, replacesImage } from '#model/image-pin.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import {
  checkDeployment,
  DeployBody,
  deployStack,
  type PlanStep,
  presentRevision,
} from '#features/applications/compose/core.ts';
import { StackName } from '#features/applications/compose/model.ts';
import { markFailed, stackVersion } from '#features/applications/stack-updates/core.ts';
import { BackupChoices, chooseBackups } from '#features/data/backup/core.ts';
import { discardEditsOf, withEdits } from '#features/data/project-volumes/core.ts';

/** A schedule must not bring back the newer image of a tag that the owner has just left. */
function markLeftImages(change: Change, stack: string, steps: readonly PlanStep[]): void {
  for (const { task, spec } of steps) {
    if (task?.spec.image !== spec.image || !replacesImage(task.spec, spec)) continue;
    const left = currentPins(task.spec);
    if ((left[0]?.builtAt ?? 0) > (currentPins(spec)[0]?.builtAt ?? 0))
      markFailed(change, stack, [{ fingerprints: left.map(({ fingerprint }) => fingerprint) }]);
  }
}

/** Changes the data, the specs and the stored files of a stopped stack in one log entry, and records what they were. */
export const goBack = defineCommand({
  name: 'stack.go-back',
  schema: Closed({
    stack: StackName,
    /** The `stackVersion` that the plan was made for. */
    basis: Str(32),
    /** The point's time, for people. */
    note: Str(STACK_EVENT_LIMITS.noteLength),
    choices: BackupChoices,
    /** A final backup of the present data is missing. */
    lacksWrites: Type.Optional(Type.Literal(true)),
    /** Absent if only the data goes back. The `basis` of its transfer lists the tasks that give up a replicated volume. */
    deployment: Type.Optional(DeployBody),
  }),
  apply: (change, { stack, basis, note, choices, lacksWrites, deployment }) => {
    const { state } = change;
    if (basis !== stackVersion(state, stack))
      return refused('stale', 'nothing was changed, because the stack was deployed meanwhile; run the command again');
    const plan = deployment && checkDeployment(state, deployment);
    if (plan?.ok === false) return plan;
    const specs = presentSpecs(state, stack).map((spec) => withEdits(state, spec));
    const data = newestData(state, dataSetsOfSpecs(specs));
    const chosen = chooseBackups.apply(change, { choices });
    if (!chosen.ok) return chosen;
    const revision = presentRevision(state, stack);
    addStackEvent(change, stack, { kind: 'restore', note, revision, specs, data, ...(lacksWrites && { lacksWrites }) });
    if (deployment === undefined || plan === undefined) return OK;
    const { transfer } = deployment;
    for (const { task } of transfer?.basis ?? []) discardVolume(change, dataSetOf(task, 0));
    markLeftImages(change, stack, plan.steps);
    deployStack.apply(change, { ...deployment, ...(transfer && { transfer: { ...transfer, basis: [] } }) });
    for (const spec of plan.specs) discardEditsOf(change, spec);
    return OK;
  },
});
