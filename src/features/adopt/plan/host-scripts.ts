import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { homeDataDir, installedService } from '../../../client/local-peer.ts';
import { quoteWord } from '../../../model/shell-words.ts';
import { mayHangAt } from '../../host-access/client.ts';

// Reads this machine's cron jobs and systemd units, and the scripts that they run.

const LIMITS = { files: 500, bytes: 256 * 1024 };
const TABLES =
  'etc/crontab etc/anacrontab etc/cron.d/ etc/crontabs/ var/spool/cron/ var/spool/cron/crontabs/ var/spool/cron/tabs/';
const SCRIPTS = 'etc/cron.hourly/ etc/cron.daily/ etc/cron.weekly/ etc/cron.monthly/';
const PACKAGED = /^\/(usr\/)?(s?bin|lib|libexec|share)\//;

export interface HostScript {
  readonly file: string;
  /** The lines of a `table` are independent of each other. */
  readonly kind: 'table' | 'unit' | 'script';
  /** Without comments. Continued lines are joined. */
  readonly lines: readonly { readonly number: number; readonly text: string; readonly isAtBoot: boolean }[];
}

/** The words of a line that may be paths or names. */
export const wordsIn = (text: string): string[] => text.match(/[^\s'"`=:;,|&<>()]+/g) ?? [];

function textOf(file: string): string | undefined {
  try {
    const found = mayHangAt(file) ? undefined : statSync(file);
    return found?.isFile() && found.size <= LIMITS.bytes ? readFileSync(file, 'utf8') : undefined;
  } catch {
    return undefined;
  }
}

function entriesOf(directory: string): string[] {
  try {
    return mayHangAt(directory) ? [] : readdirSync(directory).map((name) => join(directory, name));
  } catch {
    return [];
  }
}

export function readHostScripts(root = '/'): HostScript[] {
  const filesAt = (places: string): string[] =>
    places.split(' ').flatMap((place) => (place.endsWith('/') ? entriesOf(join(root, place)) : join(root, place)));
  const homes = [join(root, 'root'), ...entriesOf(join(root, 'home'))];
  const units = [join(root, 'etc/systemd/system'), ...homes.map((home) => join(home, '.config/systemd/user'))]
    .flatMap(entriesOf)
    .filter((file) => file.endsWith('.service'));
  // It grows while it is walked.
  const queue = new Map<string, { kind: HostScript['kind']; isAtBoot?: boolean; isNamed?: boolean }>([
    ...filesAt(TABLES).map((file) => [file, { kind: 'table' }] as const),
    ...units.map((file) => [file, { kind: 'unit', isAtBoot: !existsSync(file.replace(/service$/, 'timer')) }] as const),
    ...filesAt(SCRIPTS).map((file) => [file, { kind: 'script' }] as const),
    [join(root, 'etc/rc.local'), { kind: 'script', isAtBoot: true }],
  ]);
  const scripts: HostScript[] = [];
  for (const [file, { kind, isAtBoot = false, isNamed }] of queue) {
    const whole = scripts.length < LIMITS.files ? textOf(file) : undefined;
    if (whole === undefined || (isNamed && !whole.startsWith('#!') && !file.endsWith('.sh'))) continue;
    const lines = [];
    let [number, directory] = [1, dirname(file)];
    for (const part of whole.split(/(?<!\\)\n/)) {
      const text = part.replaceAll(/\s*\\\n\s*/g, ' ').trim();
      const line = { number, text, isAtBoot: isAtBoot || text.startsWith('@reboot') };
      number += part.split('\n').length;
      if (text === '' || text.startsWith('#')) continue;
      lines.push(line);
      directory = /(?:\bcd\s+|WorkingDirectory=)['"]?(\/[^\s'";&]*)/.exec(text)?.[1] ?? directory;
      for (const word of wordsIn(text).filter((one) => one.includes('/') || one.endsWith('.sh'))) {
        const inHome = /^(?:~|\$HOME)\/(.*)/.exec(word)?.[1];
        for (const path of inHome ? homes.map((home) => join(home, inHome)) : [resolve(directory, word)])
          if (!queue.has(path) && !PACKAGED.test(path))
            queue.set(path, { kind: 'script', isAtBoot: line.isAtBoot, isNamed: true });
      }
    }
    scripts.push({ file, kind, lines });
  }
  return scripts;
}

/** How to call task-org where the PATH is as short as cron's. */
export function programForScripts(dataDir: string): string {
  const installed = ['/usr/local/bin/task-org', '/usr/bin/task-org'].find(existsSync);
  const isDefault = dataDir === (installedService()?.dataDir ?? homeDataDir());
  const words = installed ? [installed] : process.argv.slice(0, 2);
  return [...words, ...(isDefault ? [] : ['--data-dir', dataDir])].map(quoteWord).join(' ');
}
