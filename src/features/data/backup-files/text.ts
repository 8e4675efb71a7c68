import { describeCost, describeDiffering } from '#model/restore-cost-text.ts';
import type { MountPoint, RestorePlan, RestoreRequest, Version } from './schemas.ts';

export { MAX_SELECTED } from './limits.ts';
export { withRestoreProgress } from './progress.ts';

export const hasPictureName = (path: string): boolean => /\.(jpe?g|png|gif|webp|avif|heic)$/i.test(path);

export const changesAnything = ({ counts }: Pick<RestorePlan, 'counts'>): boolean =>
  counts.added + counts.changed + counts.removed > 0;

/** The other volumes that a task sees at or below a path. */
export const nestedIn = (path: string, points: readonly MountPoint[]): MountPoint[] => {
  const direct = points.filter(({ hides }) => `${hides}/`.startsWith(`${path}/`));
  return points
    .filter((one) => direct.some(({ task, at }) => task === one.task && `${one.at}/`.startsWith(`${at}/`)))
    .filter((one, i, all) => all.findIndex((other) => other.path === one.path) === i);
};

export const splitsDatabase = ({ databases = [] }: RestorePlan): boolean =>
  databases.some(({ isPartial }) => isPartial);

/** The fields with which a client confirms the plan that it has shown. A plan without a restart never turns into one. */
export const confirmationOf = (plan: RestorePlan): Partial<RestoreRequest> =>
  plan.isLive
    ? { restart: 'never', delete: false }
    : // A database that is whole now may gain a file before its task has stopped.
      {
        restart: 'always',
        ...(plan.databases?.length && !splitsDatabase(plan) && { wholeDatabases: true }),
        ...readAgain(plan),
      };

/** Saves a second reading of the files that the plan has found intact. */
const readAgain = ({ differing }: RestorePlan): Partial<RestoreRequest> =>
  differing !== undefined && differing.count === differing.paths.length ? { differing: differing.paths } : {};

/** What to say instead of "is back" after a restore without a restart that added fewer entries than `planned`. */
export function describeKept({ kept = [], counts }: RestorePlan, planned: number): string | undefined {
  if (kept.length === 0 || counts.added >= planned) return undefined;
  const names = kept.map((path) => path.slice(path.lastIndexOf('/') + 1)).join(', ');
  const added =
    counts.added === 0
      ? 'Nothing was restored'
      : `${counts.added} of the entries ${counts.added === 1 ? 'is' : 'are'} back`;
  return `${added}. The application has created or changed ${names} meanwhile, and its version was kept.`;
}

/**
 * The earlier versions of a folder that have entries which its last version lacks, as when a backup ran during its deletion.
 * It returns at most two: the nearest at which their number peaks, and the one that has the most.
 */
export function fullerVersions([last, ...others]: readonly Version[]): Version[] {
  if (last?.kind !== 'directory') return [];
  const earlier = others.filter(({ lastSeen }) => lastSeen.at < last.lastSeen.at);
  const counts = earlier.map(({ extraEntries = 0 }) => extraEntries);
  const peak = counts.find((count, i) => count > (counts[i + 1] ?? 0));
  if (peak === undefined) return [];
  return earlier.filter((_, i) => i === counts.indexOf(peak) || i === counts.indexOf(Math.max(...counts)));
}

export const describeFuller = ({ extraEntries }: Version, time: string): string =>
  `backup from ${time} has ${extraEntries} ${extraEntries === 1 ? 'entry' : 'entries'} in this folder that this restore lacks`;

export const RESTORE_VERBS = { added: 'add', changed: 'replace', removed: 'delete' } as const;

export function describePlan(plan: RestorePlan): string {
  const { added, changed, removed } = plan.counts;
  const nested = plan.nested.map((at) => ` ${at} is another volume, and needs its own restore.`).join('');
  const { differing } = plan;
  const unread = plan.unread ? ` Damage on the disk would go unnoticed, because ${plan.unread}.` : '';
  const present = unread ? 'newest backup' : 'present data';
  if (!changesAnything(plan)) return `The ${present} has this version already.${unread}${nested}`;
  const found = differing?.count ? ` ${describeDiffering(differing)}` : '';
  const kept = changed + removed > (differing?.count ?? 0) ? ' The present data is kept as a manual backup.' : '';
  const restart =
    plan.restarts.length > 0
      ? ` It stops and restarts ${plan.restarts.join(', ')}.`
      : plan.isLive
        ? ' Nothing restarts.'
        : '';
  const cost = plan.cost ? ` ${describeCost([plan.cost])}` : '';
  return `The restore adds ${added} ${added === 1 ? 'entry' : 'entries'}, replaces ${changed} and deletes ${removed}.${found}${restart}${cost}${kept}${unread}${nested}`;
}
