import type { TaskSpec } from './task-spec.ts';

/** What placement sets aside for one replica: its limits, unless it has `reservations`. */
export const reserved = (spec: TaskSpec): { readonly cpus: number; readonly memoryBytes: number } =>
  spec.reservations ?? spec;

/** Cores to pin. With `reservations`, `cpus` is only a limit, and only a `cpuset` pins. */
export const coresToPin = (spec: TaskSpec): number => (spec.reservations && !spec.cpuset ? 0 : spec.cpus);
