import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { presentRevision, revisionsOf } from '#features/applications/compose/core.ts';
import type { StackValue } from '#features/applications/compose/schemas.ts';
import { findStored, specsOfRevision } from '#features/applications/compose/service.ts';
import { historyOf, specOf } from '#features/applications/rolling-updates/core.ts';
import { servicesOf } from '#features/applications/stack-updates/core.ts';

// Finds the specs that a stack had at a moment that no event covers. A task's own history has its images exactly. The stack's stored files add
// the services that have been removed since.

export interface Definition {
  readonly specs: readonly TaskSpec[];
  /** Secrets and configs that the specs name, and that the cluster may no longer have. */
  readonly values?: readonly StackValue[];
  readonly notes: readonly string[];
}

/** Undefined if the task is younger, or its history no longer reaches that far. */
function fromHistory(state: ClusterState, task: TaskRecord, atMs: number): TaskSpec | undefined {
  const history = historyOf(state, task);
  const i = history.findLastIndex(({ at }) => at <= atMs);
  const [then, next] = [history[i], history[i + 1]];
  if (then === undefined || (next !== undefined && next.revision !== then.revision + 1)) return undefined;
  return specOf(state, task, then.revision);
}

/** Without `atMs`, the present specs, or the last ones of a stack that is down. Throws not_found. */
export async function specsAt(api: ApiContext, stack: string, atMs: number | undefined): Promise<Definition> {
  const state = api.driver.peer.state();
  const tasks = servicesOf(state, stack);
  if (atMs === undefined && tasks.length > 0) return { specs: tasks.map(({ spec }) => spec), notes: [] };
  const until = atMs ?? Number.POSITIVE_INFINITY;
  const exact = new Map(tasks.map((task) => [task.spec.name, fromHistory(state, task, until)]));
  const revisions = revisionsOf(state, stack);
  const then = revisions.find(({ at }) => at <= until);
  const notes: string[] = [];
  const isPresent = tasks.length > 0 && then?.revision === presentRevision(state, stack);
  const nearest = then?.files || tasks.length > 0 ? then : revisions.findLast(({ files }) => files);
  const stored = nearest && !isPresent ? findStored(api, stack, nearest.revision) : undefined;
  try {
    if (stored !== undefined) {
      const { specs, values } = await specsOfRevision(api, stored);
      if (nearest !== then)
        notes.push(`the files of that time are not kept, so it has those of revision ${stored.revision}`);
      return { specs: specs.map((spec) => exact.get(spec.name) ?? spec), values, notes };
    }
  } catch (error) {
    if (tasks.length === 0) throw error;
    notes.push(`services that were removed since are missing: ${toTaskOrgError(error).message}`);
  }
  if (tasks.length === 0)
    throw new TaskOrgError('not_found', `the cluster has neither tasks nor files of stack ${stack}`, {
      hint: 'task-org compose ls lists the stacks',
    });
  const existed = tasks.filter(({ acceptedAt }) => acceptedAt <= until);
  const specs = (existed.length > 0 ? existed : tasks).map(({ spec }) => {
    const earlier = exact.get(spec.name);
    if (earlier === undefined)
      notes.push(`${spec.service ?? spec.name} has its present definition, as that of the time is not kept`);
    return earlier ?? spec;
  });
  return { specs, notes };
}
