import { completedAt, snapshotAt } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { formatAge } from '#model/human-units.ts';
import { NEAR_INSTANT_MS } from '#model/instants.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { age } from '#terminal/output.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';

// Decides whether the restore of a stack uses a common instant, and says so in its plan.

type Instant = NonNullable<StackHistory['instants']>[number];

const nearest = (instants: readonly Instant[], atMs: number): Instant | undefined =>
  instants.toSorted((a, b) => Math.abs(a.at - atMs) - Math.abs(b.at - atMs))[0];

/** The next `up` of a stack that does not run would start from these, so they are as consistent as its data is. */
const isPresentData = ({ running }: StackHistory, backups: readonly (BackupView | undefined)[]): boolean =>
  running.length === 0 && backups.every((one) => one?.newest);

/** Each data set's last backup up to `atMs`, if that is later than the instant. */
function laterThan({ items }: StackHistory, instant: Instant, atMs: number): BackupView[] {
  return items.flatMap(({ kept }, i) => {
    const last = snapshotAt(kept, atMs, completedAt);
    return last !== undefined && last.id !== instant.backups[i] && last.at > instant.at ? last : [];
  });
}

/** The instant that `--at` means. Undefined if each data set is to take its own last backup. */
export function instantAt(history: StackHistory, atMs: number): Instant | undefined {
  const { items, instants = [] } = history;
  const last = nearest(
    instants.filter(({ at }) => at <= atMs),
    atMs,
  );
  if (last?.at === atMs) return last;
  const separate = items.map(({ kept }) => snapshotAt(kept, atMs, completedAt));
  // The time that a listing shows for a backup chooses that backup.
  const listed = separate.findIndex((one) => one !== undefined && completedAt(one) === atMs);
  if (listed >= 0) {
    const near = instants.filter(({ at }) => Math.abs(at - atMs) <= NEAR_INSTANT_MS);
    return nearest(
      near.filter(({ backups }) => backups[listed] === separate[listed]?.id),
      atMs,
    );
  }
  if (last === undefined || isPresentData(history, separate)) return undefined;
  // A restore has set that data aside, and the stack has had no instant since.
  const isSetAside = items.some(({ kept }, i) =>
    kept.some(({ id, kind }) => kind === 'branch' && id === last.backups[i]),
  );
  if (isSetAside && last === instants.at(-1)) return undefined;
  // Retention prefers instants, so a much later routine backup means that the stack had none for a while.
  const isOutdated = laterThan(history, last, atMs).some(
    ({ at, pinned, held }) => !pinned && held === undefined && at - last.at > NEAR_INSTANT_MS,
  );
  return isOutdated ? undefined : last;
}

/** What the plan says about the moments that the chosen backups show. `command` restores the stack. */
export function describeMoments(
  history: StackHistory,
  chosen: readonly BackupView[],
  atMs: number | undefined,
  command: string,
): string[] {
  const { instants = [] } = history;
  if (chosen.length < 2) return [];
  const times = chosen.map(completedAt);
  const wantedMs = atMs ?? Math.max(...times);
  const same = instants.filter(({ backups }) => backups.every((id, i) => id === chosen[i]?.id));
  const instant = same.findLast(({ at }) => at <= wantedMs) ?? same[0];
  if (instant !== undefined) {
    const later = atMs === undefined ? [] : laterThan(history, instant, atMs).map(({ set }) => set);
    return [
      `These show the stack at one instant, ${formatTime(instant.at)} (${age(instant.at)}).`,
      ...(later.length > 0
        ? [`Later backups of ${later.join(', ')} belong to no instant; --mix-times takes them.`]
        : []),
    ];
  }
  if (isPresentData(history, chosen)) return [];
  const apart = formatAge(Math.max(...times) - Math.min(...times));
  const near = nearest(instants, wantedMs);
  return [
    `warning: these backups are from different moments, ${apart} apart, so a database may name files that are missing`,
    near === undefined
      ? 'The stack has no common instant.'
      : `The nearest common instant: ${command} --at '${formatTime(near.at)}'`,
  ];
}
