import { DEFAULT_TIERS } from '#model/retention.ts';
import type { TaskSpec } from '#model/task-spec.ts';

/** Adds the default tiers to a spec whose `document` has no `backup.keep`. */
export function withDefaultRetention(spec: TaskSpec, document: unknown): TaskSpec {
  const keep = (document as { readonly backup?: { readonly keep?: unknown } | null }).backup?.keep ?? undefined;
  if (spec.backup === undefined || keep !== undefined) return spec;
  return { ...spec, backup: { ...spec.backup, tiers: DEFAULT_TIERS } };
}
