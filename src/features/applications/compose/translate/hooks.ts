import { HOOK_KEYS, HOOK_KINDS, hookEnvPrefix } from '#model/task-hooks.ts';
import type { Service } from '../loader/file-schema.ts';

type Fields = Record<string, unknown>;

/** `pre_start`, `post_start` and `pre_stop`, without their variables. */
export function hookFields(service: Service): Fields {
  const fields: Fields = {};
  for (const kind of HOOK_KINDS)
    fields[kind] = service[HOOK_KEYS[kind]]?.map((hook) => ({
      command: hook.command ?? undefined,
      // The service's own image is pinned to one version.
      image: 'image' in hook && hook.image !== service.image ? hook.image || undefined : undefined,
      user: hook.user || undefined,
      workdir: hook.working_dir || undefined,
      privileged: hook.privileged || undefined,
    }));
  return fields;
}

/** The variables of the service and of its hooks, as entries of one `env`. */
export function environmentOf(service: Service): Fields {
  const ofHooks = HOOK_KINDS.flatMap((kind) =>
    (service[HOOK_KEYS[kind]] ?? []).flatMap(({ environment = {} }, index) =>
      Object.entries(environment).map(([name, value]) => [hookEnvPrefix(kind, index) + name, value] as const),
    ),
  );
  return Object.fromEntries(
    [...Object.entries(service.environment ?? {}), ...ofHooks].filter(([, value]) => value !== null),
  );
}
