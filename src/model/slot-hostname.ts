import { hash } from 'node:crypto';
import type { DataSetId } from './backups.ts';
import { networkMode } from './task-network.ts';
import { bindsSocket } from './task-socket-view.ts';
import type { TaskSpec } from './task-spec.ts';

/** It looks like Docker's default, a short id, and is the same in every cluster. Stored data depends on it, so it never changes. */
export const derivedHostname = (slot: DataSetId): string => hash('sha256', `task-org hostname ${slot}`).slice(0, 12);

/**
 * False if the task sets a host name or shares one. A container with the engine's real socket keeps its id as its name too,
 * because programs look themselves up by it, and the engine knows no other.
 */
export const usesSlotHostname = (spec: TaskSpec): boolean =>
  spec.runtime === 'docker' &&
  !spec.volumesOnly &&
  spec.hostname === undefined &&
  spec.uts === undefined &&
  spec.namespaces?.network === undefined &&
  networkMode(spec) !== 'host' &&
  !bindsSocket(spec);
