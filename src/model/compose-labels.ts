import type { TaskSpec } from './task-spec.ts';

const PREFIX = 'com.docker.compose.';

/**
 * The labels by which proxies, log collectors and monitors recognise a container of a Compose service.
 *
 * `config-hash` is left out on purpose. Docker Compose acts only on containers that have it, so its `up`, `down` and `ps` for a
 * project of the same name leave these alone.
 */
export function composeLabels({ stack, service, labels }: TaskSpec, slot: number): Record<string, string> {
  if (stack === undefined || service === undefined) return {};
  return {
    [`${PREFIX}project`]: stack,
    [`${PREFIX}service`]: service,
    [`${PREFIX}container-number`]: String(slot + 1),
    [`${PREFIX}oneoff`]: labels[`${PREFIX}oneoff`] ?? 'False',
  };
}
