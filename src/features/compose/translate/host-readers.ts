import { isDataPath, namedMachines, overlaps, pathUsers } from '../../../model/host-paths.ts';
import type { TaskSpec } from '../../../model/task-spec.ts';
import type { MountPlan } from '../../mounts/document.ts';

/** A read-only bind of a path that another service writes keeps its service on that machine. */
export function withTiedReaders(mounts: MountPlan['verdicts'], specs: readonly TaskSpec[]): MountPlan['verdicts'] {
  const sets = pathUsers(specs).filter((users) => namedMachines(users).length <= 1);
  return mounts.map((mount) => {
    for (const { specs: users, paths } of sets) {
      const bind = users
        .find(({ service }) => service === mount.service)
        ?.binds?.find(({ target }) => target === mount.target);
      if (bind?.readOnly && isDataPath(bind.source) && paths.some((path) => overlaps(path, bind.source)))
        return { ...mount, survives: false, reason: `reads ${bind.source} on the machine where it is written` };
    }
    return mount;
  });
}
