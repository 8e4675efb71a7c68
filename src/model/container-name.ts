import type { TaskSpec } from './task-spec.ts';

/** Earlier peers reject a task's `containerName`. */
export const CONTAINER_NAME_VERSION = 15;

interface Attached {
  readonly stack?: string;
  readonly networks?: readonly (string | { readonly aliases?: readonly string[] })[];
}

/** A Compose service's `container_name` is an alias on each of its networks, also in a task without `containerName`. Takes a spec or a document. */
export const hasContainerName = ({ stack, networks = [] }: Attached, name: string): boolean =>
  stack !== undefined &&
  networks.length > 0 &&
  networks.every((network) => typeof network !== 'string' && network.aliases?.includes(name));

/** The name that the task's container takes in place of `taskorg-TASK-...`, if any. */
export function dockerNameOf({ containerName, oneOff }: TaskSpec): string | undefined {
  // The prefix marks branches and relays.
  return oneOff || containerName?.startsWith('taskorg-') ? undefined : containerName;
}
