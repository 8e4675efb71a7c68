import { completedAt } from '#model/backups.ts';
import { formatTime, localOffset, type TimeUnit } from '#model/dates.ts';
import { formatBytes, formatDuration } from '#model/human-units.ts';
import { cluster } from './state/cluster.ts';

export const NONE = '–';
type Amount = number | null | undefined;

export const bytes = (value: Amount): string => (value == null ? NONE : formatBytes(value));
export const duration = (ms: Amount): string =>
  ms == null ? NONE : formatDuration(Number(Math.max(0, Math.round(ms)).toPrecision(3)));
export const percent = (share: number): string => `${Math.round(share * 100)}%`;
export const count = (n: number, noun: string): string => `${n.toLocaleString()} ${noun}${n === 1 ? '' : 's'}`;
/** In the browser's zone, with its offset, so that the command line reads it as the same instant anywhere. */
export const dateTime = (at: number, unit: TimeUnit = 'second'): string =>
  formatTime(at, { unit, offsetMinutes: localOffset(at) });
/** A peer writes the times in its sentences in UTC. */
export const withLocalTimes = (text: string): string =>
  text.replaceAll(/(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d\.\d{3}) UTC/g, (_, day, time) =>
    dateTime(Date.parse(`${day}T${time}Z`)),
  );
export const clockTime = (at: number): string => dateTime(at).slice(11, 19);

/** `Today`, `Yesterday`, or the date with its weekday, in the browser's zone. */
export function dayOf(at: number, now: number): string {
  const midnight = (time: number): number => new Date(time).setHours(0, 0, 0, 0);
  const daysAgo = Math.round((midnight(now) - midnight(at)) / 86_400_000);
  const weekday = new Date(at).toLocaleDateString('en', { weekday: 'long' });
  return ['Today', 'Yesterday'][daysAgo] ?? `${weekday}, ${dateTime(at).slice(0, 10)}`;
}

/** The time with which `restore --at` chooses this backup. */
export const backupTime = (backup: Parameters<typeof completedAt>[0]): string =>
  dateTime(completedAt(backup), 'millisecond');

/** By the peer's clock, which the browser's may differ from. It is rounded down, so that `--at` does not choose an older backup. */
export function age(at: number): string {
  const seconds = Math.max(0, Math.floor(((cluster.value?.now ?? Date.now()) - at) / 1000));
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}m`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)}h` : `${Math.floor(seconds / 86_400)}d`;
}

export const ago = (at: Amount): string => (at == null ? NONE : `${age(at)} ago`);
export const matches = (search: string, ...fields: (string | undefined)[]): boolean =>
  fields.join(' ').toLowerCase().includes(search.trim().toLowerCase());

/** The messages of these events leave out their subject, which the command line shows in a column of its own. */
const WITHOUT_SUBJECT = /^(user|api-token|webhook|allow|invitation)\.|^(peer\.removed|task\.refused)$/;

export const describeEvent = ({ type, subject, message }: Record<'type' | 'subject' | 'message', string>): string =>
  WITHOUT_SUBJECT.test(type) ? `${subject}${type === 'user.added' ? ' was added' : ''}: ${message}` : message;
