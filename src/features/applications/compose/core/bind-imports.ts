import { Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import type { ApplyHook, ClusterState } from '#core/state/types.ts';
import { isWithin } from '#model/host-access.ts';
import { HOST_PATHS_VERSION, isDataPath, isPerMachine, overlaps } from '#model/host-paths.ts';
import { Closed } from '#model/record-schemas.ts';
import { AbsolutePath } from '#model/task-container.ts';
import { ownMounts } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { removeStack } from './removal.ts';

// A host path counts as imported from the log entry that deploys its volume, until the stack's data is deleted. The record follows
// from the task specs, so a failed import leaves none, and a cluster restored from an export has it again.

export const MAX_IMPORTS = 256;

/** By stack. */
export const bindImports = defineRecord({
  prefix: 'bind-import',
  restorable: true,
  schema: Closed({ paths: Type.Array(AbsolutePath(''), { maxItems: MAX_IMPORTS }) }),
});

export const importedPaths = (state: ClusterState, stack: string): readonly string[] =>
  bindImports.get(state, stack)?.paths ?? [];

export const trackImports: ApplyHook = {
  since: HOST_PATHS_VERSION,
  run: (change, command) => {
    for (const id of change.tasks) {
      const spec = change.state.tasks.get(id)?.spec;
      if (spec?.stack === undefined) continue;
      const known = importedPaths(change.state, spec.stack);
      const added = ownMounts(spec).flatMap(({ importedFrom: path }) => (path && !known.includes(path) ? path : []));
      if (added.length > 0)
        bindImports.put(change, spec.stack, { paths: [...new Set([...known, ...added])].slice(0, MAX_IMPORTS) });
    }
    if (command.type !== 'feature' || command.name !== removeStack.name) return;
    const { name, data } = command.body as { readonly name: string; readonly data: boolean };
    if (data) bindImports.delete(change, name);
  },
};

/** Why the task must not use one of its binds: the files there are older than the volume that replaced them. */
export function outdatedBind(state: ClusterState, spec: TaskSpec): string | undefined {
  if (spec.stack === undefined || spec.binds === undefined || isPerMachine(spec)) return undefined;
  for (const path of importedPaths(state, spec.stack)) {
    const bind = spec.binds.find(({ source, readOnly }) =>
      readOnly ? isWithin(source, path) : isDataPath(source) && overlaps(source, path),
    );
    if (bind !== undefined)
      return `${spec.name} binds ${bind.source}, but ${path} was imported into a volume, and the machine's files are outdated`;
  }
  return undefined;
}
