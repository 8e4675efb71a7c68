import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { canBeIsolated, isolationId, withIsolatedNetworking } from '#model/task-isolation.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isWithheld, withheld } from '#features/network/service-network/core.ts';
import { privileges, reachesMachine } from './isolate.ts';

// Takes from a task that was restored beside its original cluster what a test stack lacks too. See model/task-isolation.ts.

const TAKE_OVER = 'task-org cluster restore with --take-over makes it a real one';

/** Devices act outside the machine, and a logging driver sends from it. `privileges` returns a part of the last three. */
const DROPPED = new Set<string>([
  ...(['privileged', 'pid', 'ipc', 'uts', 'usernsMode', 'cgroup', 'logging'] as const),
  ...(['capAdd', 'securityOpt', 'sysctls'] as const),
] satisfies (keyof TaskSpec)[]);

/** The spec that this machine starts. Throws if the task is marked as isolated and cannot be. */
export function specToStart(state: ClusterState, spec: TaskSpec): TaskSpec {
  if (!isWithheld(state, isolationId(spec))) return spec;
  const joined = Object.values(spec.namespaces ?? {}).flatMap((name) => taskNamed(state, name)?.spec ?? []);
  const real = joined.find((other) => !isWithheld(state, isolationId(other)));
  if (!canBeIsolated(spec) || real !== undefined) {
    const what = real === undefined ? 'a process' : `a task that joins ${real.name}`;
    throw new TaskOrgError('refused', `${what} cannot be isolated`, { hint: TAKE_OVER });
  }
  const { binds, shares } = spec;
  const kept = Object.entries(withIsolatedNetworking(spec)).filter(([field]) => !DROPPED.has(field));
  // Any host path may be a mount of the original's storage.
  return {
    ...(Object.fromEntries(kept) as TaskSpec),
    ...privileges(spec).fields,
    devices: [],
    ...(binds && { binds: binds.flatMap((bind) => (reachesMachine(bind) ? [] : { ...bind, readOnly: true })) }),
    ...(shares && { shares: shares.map((share) => ({ ...share, readOnly: true })) }),
  };
}

/** For `ps`, `status` and `why`. */
export function isolationFault(state: ClusterState, spec: TaskSpec) {
  const owner = withheld.get(state, isolationId(spec));
  if (owner === undefined) return {};
  const cause = `it is isolated from cluster ${owner}: it has no way out, and answers only at 127.0.0.1`;
  return { fault: { kind: 'isolated', affects: [], cause, remedy: TAKE_OVER } };
}
