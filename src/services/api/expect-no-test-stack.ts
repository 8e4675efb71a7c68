import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';

/** Throws refused if the stack is a test stack. */
export function expectNoTestStack({ tasks }: ClusterState, stack: string | undefined): void {
  const real = tasks.values().find(({ spec }) => spec.stack === stack)?.spec.copyOf?.stack;
  if (real !== undefined)
    throw new TaskOrgError(
      'refused',
      `${stack} is an isolated test stack, which has no deployments, updates or backups`,
      {
        hint: `the real stack is ${real}; to test a new version on a test stack: task-org compose -p ${real} update --try`,
      },
    );
}
