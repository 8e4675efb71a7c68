import { escapeLine } from './terminal-text.ts';

const LEVELS: Readonly<Record<string, string>> = { 20: 'DEBUG', 30: 'INFO', 40: 'WARN', 50: 'ERROR' };

const show = (value: unknown): string =>
  typeof value === 'string' && /^[^\s"]+$/.test(value) ? value : JSON.stringify(value);

/** A JSON line of the peer's log, for a person: `08:15:02 WARN  message  key=value`, in local time. */
export function readableLogLine(json: string): string {
  const { level, time, msg, ...fields } = JSON.parse(json) as { level: number; time: number | string; msg: string };
  const clock = new Date(time).toTimeString().slice(0, 8);
  const pairs = Object.entries(fields).map(([key, value]) => `${key}=${show(value)}`);
  return `${escapeLine(`${clock} ${(LEVELS[level] ?? '').padEnd(5)} ${msg}  ${pairs.join(' ')}`.trimEnd())}\n`;
}
