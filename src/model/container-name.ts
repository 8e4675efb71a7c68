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

/** The name that Docker Compose would give the slot's container. Undefined for a one-off command, a stack's copy, or a task outside a stack. */
export function dockerNameOf(spec: TaskSpec, slot: number): string | undefined {
  const { runtime, stack, service, containerName } = spec;
  if (runtime !== 'docker' || spec.oneOff || spec.copyOf || spec.volumesOnly) return undefined;
  const name = containerName ?? (stack && service && `${stack}-${service}-${slot + 1}`);
  // The prefix marks branches and relays.
  return name && !name.startsWith('taskorg-') ? name : undefined;
}
