import type { MountPoint, RestorePlan } from './schemas.ts';

export const changesAnything = ({ counts }: Pick<RestorePlan, 'counts'>): boolean =>
  counts.added + counts.changed + counts.removed > 0;

/** The other volumes that a task sees at or below a path. */
export const nestedIn = (path: string, points: readonly MountPoint[]): MountPoint[] => {
  const direct = points.filter(({ hides }) => `${hides}/`.startsWith(`${path}/`));
  return points
    .filter((one) => direct.some(({ task, at }) => task === one.task && `${one.at}/`.startsWith(`${at}/`)))
    .filter((one, i, all) => all.findIndex((other) => other.path === one.path) === i);
};

export const RESTORE_VERBS = { added: 'add', changed: 'replace', removed: 'delete' } as const;

export function describePlan(plan: RestorePlan): string {
  const { added, changed, removed } = plan.counts;
  const nested = plan.nested.map((at) => ` ${at} is another volume, and needs its own restore.`).join('');
  if (!changesAnything(plan)) return `The present data has this version already.${nested}`;
  const kept = changed + removed > 0 ? ' The present data is kept as a pinned backup.' : '';
  const restart = plan.restarts.length > 0 ? ` It stops and restarts ${plan.restarts.join(', ')}.` : '';
  return `The restore adds ${added} ${added === 1 ? 'entry' : 'entries'}, replaces ${changed} and deletes ${removed}.${restart}${kept}${nested}`;
}
