import type { ReplicaFact } from './facts.ts';
import type { TaskSpec } from './task-spec.ts';
import { isService } from './task-stack.ts';

// A Compose file is written for Docker, which never stops an unhealthy container. Its check may therefore give up long before a
// migration or a recovery has ended, and stopping the replica then could leave its data half converted.

/** Whether a replica that is unhealthy is left running at least until a check has passed once since its start. */
export const outlastsFirstCheck = (spec: TaskSpec): boolean => isService(spec) || spec.onUnhealthy === 'keep';

/** Whether a replica that has turned unhealthy is stopped. `hasPassed`: a check has passed since its start. */
export const stopsWhenUnhealthy = (spec: TaskSpec, hasPassed: boolean): boolean =>
  !outlastsFirstCheck(spec) || (hasPassed && spec.onUnhealthy === 'stop');

/** Any other unhealthy replica is being stopped. */
export const isLeftUnhealthy = (replica: { state: string; health: string } | undefined): boolean =>
  replica?.state === 'running' && replica.health === 'unhealthy';

export const awaitsFirstPass = (spec: TaskSpec, fact: ReplicaFact | undefined): boolean =>
  outlastsFirstCheck(spec) && fact?.state === 'running' && (fact.health === 'starting' || fact.health === 'unhealthy');

/** A replica without a health check counts as having served once it has run for this long. */
export const UNCHECKED_SERVES_AFTER_MS = 1_000;

/** First records version with `hasServed` in facts, and in which an automatic rollback takes data into account. */
export const SAFE_ROLLBACK_VERSION = 9;
