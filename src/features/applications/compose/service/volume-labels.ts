import { partsOfDataSet } from '#model/backups.ts';
import { isImageVolumePart, MEMBER_VOLUMES, type Volume, volumesOf } from '#model/image-volumes.ts';
import type { TaskRecord } from '#model/records.ts';
import type { ViewHook } from '#services/api/feature-views.ts';
import type { FeatureContext } from '#features/context.ts';
import { isProjectVolume } from '#features/data/project-volumes/document.ts';
import { type RevisionRecord, revisionsOf } from '../core/revisions.ts';
import { stackTasks } from '../model.ts';
import { findStored } from './stored-files.ts';

/** All uploads of one bind share this part of their seed. */
const withoutContent = (seed: string): string => seed.replace(/-[0-9a-f]{32}$/, '');

export const bindLabel = (path: string): string => (/^(\/|\.\.(\/|$))/.test(path) ? path : `./${path}`);

/** Gives volumes the names that their owner wrote. Stored names are made valid and unique with hashes. */
export function volumeLabels(ctx: FeatureContext): ViewHook {
  const state = () => ctx.driver.peer.state();
  const opened = new WeakMap<RevisionRecord, Record<string, string> | undefined>();

  function bindPath(stack: string, volume: string): string | undefined {
    const revision = revisionsOf(state(), stack).find(({ files }) => files);
    try {
      if (revision && !opened.has(revision)) opened.set(revision, findStored(ctx, stack)?.project.binds);
    } catch {
      // Files that cannot be read must not fail the list of volumes.
    }
    return revision && opened.get(revision)?.[volume];
  }

  function labelOf({ spec: { stack } }: TaskRecord, { name, path, seed, importedFrom }: Volume): string {
    if (name === MEMBER_VOLUMES) return 'volumes of the images';
    if (!stack || !isProjectVolume(stack, name)) return seed || isImageVolumePart(`volume/${name}`) ? path : name;
    if (!/-[0-9a-f]{8}$/.test(name)) return name.slice(stack.length + 1);
    const bind = importedFrom ?? bindPath(stack, name);
    if (bind !== undefined) return bindLabel(bind);
    // The owner of a group mounts it at a path that nobody wrote.
    const mounts = stackTasks(state(), stack).flatMap(({ spec }) => (spec.service ? spec.volumes : []));
    return mounts.find((one) => one.name === name)?.path ?? path;
  }

  return {
    volumeFields(set, task) {
      if (task)
        return {
          volumes: volumesOf(task).map((one) => ({ name: one.name, path: one.path, label: labelOf(task, one) })),
        };
      const source = withoutContent(partsOfDataSet(set).taskName);
      for (const user of state().tasks.values()) {
        const mount = user.spec.volumes.find(({ seed }) => seed && withoutContent(seed) === source);
        if (mount) return { filesOf: { task: user.spec.name, label: labelOf(user, mount) } };
      }
      return {};
    },
  };
}
