import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { adoptionPhase } from './adoptions.ts';
import { defineRecord } from './descriptors.ts';
import type { ClusterState } from './types.ts';

/**
 * The stored form of an operation's `isClosed`, by stack: while an update may still take its data back, only its own tasks reach it.
 * `offline`: its tasks that cannot connect to the outside either. That form exists since version 12.
 */
export const closedStacks = defineRecord({
  prefix: 'stack-closed',
  schema: Type.Union([Type.Literal(true), Closed({ offline: Type.Array(Str(128)) })]),
});

export const isClosedToClients = (state: ClusterState, { stack }: Pick<TaskSpec, 'stack'>): boolean =>
  stack !== undefined && closedStacks.get(state, stack) !== undefined;

/** Also while it is being adopted, since a failed adoption returns to Docker's data. */
export const refusesClients = (state: ClusterState, spec: Pick<TaskSpec, 'stack'>): boolean =>
  isClosedToClients(state, spec) || adoptionPhase(state, spec) === 'starting';

/** Throws if a command in the task's containers could write what a rollback would take back. */
export function expectOpenToClients(state: ClusterState, spec: Pick<TaskSpec, 'stack'>): void {
  const { stack } = spec;
  if (!refusesClients(state, spec)) return;
  const operation = isClosedToClients(state, spec) ? 'update' : 'adoption';
  throw new TaskOrgError('busy', `stack ${stack} is closed to clients while its ${operation} may still be undone`, {
    hint: `try again when its services are healthy; task-org compose -p ${stack} logs shows their output`,
  });
}

export function isOffline(state: ClusterState, { stack = '', name }: TaskSpec): boolean {
  const closed = closedStacks.get(state, stack);
  return typeof closed === 'object' && closed.offline.includes(name);
}
