// Values that are valid as people type them, but easily mean something else.

/** A bare number counts bytes. Below a MiB, the unit was probably left out. */
export function sizeWarning(size: unknown): string | undefined {
  const bytes = typeof size === 'object' ? 0 : Number(size);
  if (!(bytes > 0 && bytes < 2 ** 20)) return undefined;
  return `${bytes} means ${bytes} bytes; add a unit, such as ${bytes}m, or write ${bytes}b`;
}

export const tildeWarning = (path: string): string | undefined =>
  /^(\/.*\/|\/)?~(\/|$)/.test(path)
    ? `the ~ in ${path} is a directory of that name, not the home directory; write the full path`
    : undefined;

/** An abbreviation stands for one place, whose summer time applies. The caller reports a zone that does not exist. */
export function zoneWarning(timeZone: string): string | undefined {
  const advice = 'name the zone by its city, such as Europe/London';
  const [, sign, hours] = /^Etc\/GMT([+-])([1-9]\d?)$/i.exec(timeZone) ?? [];
  if (hours) return `${timeZone} means UTC${sign === '+' ? '-' : '+'}${hours}; ${advice}`;
  if (!/^(?!GMT|UCT)[A-Z]{2}T$/i.test(timeZone)) return undefined;
  try {
    return `${timeZone} is ambiguous, and here means ${new Intl.DateTimeFormat('en', { timeZone: typedZone(timeZone) }).resolvedOptions().timeZone}; ${advice}`;
  } catch {
    return undefined;
  }
}

/** ICU takes BST for the time of Bangladesh, but people type it for British Summer Time. */
export const typedZone = (text: string): string => (/^BST$/i.test(text) ? 'Europe/London' : text);

/** The address in `Name <address>` or `mailto:address`. A list is left for the caller to refuse. */
export const bareAddress = (text: string): string =>
  (/^(?:"[^"]*" *|[^<>@"\r\n]*)<([^<>]+)>$/.exec(text.trim())?.[1] ?? text).trim().replace(/^mailto:/i, '');
