import { withoutPins } from './image-pin.ts';
import type { TaskDocument } from './task-document-schema.ts';
import type { TaskSpec } from './task-spec.ts';

/**
 * A task document that reads as this spec again (`parseTaskDocument`), every default written out: what is kept for years is what
 * people write, whose words later releases know.
 */
export function documentOf(spec: TaskSpec): TaskDocument {
  const {
    image,
    command,
    args,
    workdir,
    user,
    healthCheck,
    backup,
    memoryBytes,
    stopGraceMs,
    restart,
    allGpus,
    ...same
  } = withoutPins(spec);
  const { backoffMs, backoffCapMs, ...attempts } = restart;
  return {
    ...same,
    ...(allGpus ? { gpus: 'all' as const } : {}),
    ...(image === '' ? {} : { image }),
    ...(command.length === 0 ? {} : { command }),
    ...(args.length === 0 ? {} : { args }),
    ...(workdir === '' ? {} : { workdir }),
    ...(user === '' ? {} : { user }),
    memory: memoryBytes,
    stopGrace: `${stopGraceMs}ms`,
    restart: { ...attempts, backoff: `${backoffMs}ms`, backoffCap: `${backoffCapMs}ms` },
    ...(healthCheck === undefined ? {} : { healthCheck: healthCheckOf(healthCheck) }),
    backup: backup === undefined ? 'off' : backupOf(backup),
  };
}

function healthCheckOf({
  check,
  ...often
}: NonNullable<TaskSpec['healthCheck']>): NonNullable<TaskDocument['healthCheck']> {
  const { type, ...what } = check;
  return {
    [type]: check.type === 'command' ? check.command : what,
    interval: `${often.intervalMs}ms`,
    timeout: `${often.timeoutMs}ms`,
    retries: often.retries,
    startPeriod: `${often.startPeriodMs}ms`,
  };
}

function backupOf({ everyMs, ...others }: NonNullable<TaskSpec['backup']>): NonNullable<TaskDocument['backup']> {
  return { every: `${everyMs}ms`, ...others };
}
