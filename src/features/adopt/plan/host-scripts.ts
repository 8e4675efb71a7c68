import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { homeDataDir, installedService } from '../../../client/local-peer.ts';
import { quoteWord } from '../../../model/shell-words.ts';
import { mayHangAt } from '../../host-access/client.ts';

// Reads this machine's cron jobs and systemd units, and the scripts that they run.

const LIMITS = { files: 500, bytes: 256 * 1024, lineLength: 2000, words: 200, values: 50 };
const TABLES =
  'etc/crontab etc/anacrontab etc/cron.d/ etc/crontabs/ var/spool/cron/ var/spool/cron/crontabs/ var/spool/cron/tabs/';
const SCRIPTS = 'etc/cron.hourly/ etc/cron.daily/ etc/cron.weekly/ etc/cron.monthly/';
const PACKAGED = /^\/(usr\/)?(s?bin|lib|libexec|share)\//;

const ASSIGNMENT = /^(?:export |local |readonly )?(\w+)=("[^"(`]*"|'[^']*'|[^\s(`]*)\s*(#.*)?$/;

/** How a file comes to run. The lines of a table are independent of each other. Only a script that a line names has `directories`. */
type Call = { readonly isTable?: boolean } & Partial<Pick<ScriptLine, 'isAtBoot' | 'directories'>>;

export interface ScriptLine {
  readonly file: string;
  readonly number: number;
  /** Continued lines are joined. */
  readonly text: string;
  readonly isAtBoot: boolean;
  /** The constants that the script has set so far. That of a loop has several values. */
  readonly variables: ReadonlyMap<string, readonly string[]>;
  /** Where it runs, as far as that is known. They may have wildcards. */
  readonly directories: readonly string[];
}

/** The words of a text that may be paths or names, with each value of its variables. */
export function wordsIn(text: string, variables: ScriptLine['variables']): string[] {
  const expand = (word: string): string[] =>
    word.split(/(\$\{\w+\}|\$\w+)/).reduce(
      (starts, part) => {
        const values = part.startsWith('$') ? (variables.get(part.replaceAll(/\W/g, '')) ?? []) : [];
        const all = starts.flatMap((start) => (values.length > 0 ? values : [part]).map((value) => start + value));
        return all.slice(0, LIMITS.values).map((one) => one.slice(0, LIMITS.lineLength));
      },
      [''],
    );
  return (text.replaceAll(/['"]/g, '').match(/[^\s`=:;,|&<>()]+/g) ?? []).slice(0, LIMITS.words).flatMap(expand);
}

/** The absolute paths that the words of a text may stand for. */
export const pathsIn = (
  text: string,
  { variables, directories }: Pick<ScriptLine, 'variables' | 'directories'>,
): string[] =>
  wordsIn(text, variables).flatMap((word) =>
    word.startsWith('/') ? resolve(word) : /^[-$]/.test(word) ? [] : directories.map((one) => resolve(one, word)),
  );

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

export function readHostScripts(root = '/'): ScriptLine[] {
  const filesAt = (places: string): string[] =>
    places.split(' ').flatMap((place) => (place.endsWith('/') ? entriesOf(join(root, place)) : join(root, place)));
  const homes = [join(root, 'root'), ...entriesOf(join(root, 'home'))];
  const units = [join(root, 'etc/systemd/system'), ...homes.map((home) => join(home, '.config/systemd/user'))]
    .flatMap(entriesOf)
    .filter((file) => file.endsWith('.service'));
  // It grows while it is walked.
  const queue = new Map<string, Call>([
    ...filesAt(TABLES).map((file) => [file, { isTable: true }] as const),
    ...units.map((file) => [file, { isAtBoot: !existsSync(file.replace(/service$/, 'timer')) }] as const),
    ...filesAt(SCRIPTS).map((file) => [file, {}] as const),
    [join(root, 'etc/rc.local'), { isAtBoot: true }],
  ]);
  const lines: ScriptLine[] = [];
  let read = 0;
  for (const [file, call] of queue) {
    const whole = read < LIMITS.files ? textOf(file) : undefined;
    if (whole === undefined || (call.directories && !/^#!.*sh\b/.test(whole) && !file.endsWith('.sh'))) continue;
    read++;
    for (const line of parse(file, whole, homes, call)) {
      lines.push(line);
      for (const path of pathsIn(line.text.replaceAll('~/', '$HOME/'), line))
        if (!queue.has(path) && !PACKAGED.test(path) && !/\/task-org$|\.js$/.test(path)) queue.set(path, line);
    }
  }
  return lines;
}

/** Leaves out comments, and lines that only set a variable or the directory. */
function* parse(file: string, whole: string, homes: readonly string[], call: Call): Generator<ScriptLine> {
  let variables: ScriptLine['variables'] = new Map([
    ['HOME', homes],
    ['0', [dirname(file)]],
  ]);
  // That of a unit may come last, and that of a template stands for many.
  const ofUnit = /^WorkingDirectory=-?(\/.*)/m.exec(whole)?.[1]?.replace(/%[iI]/, '*');
  let [next, lasting] = [1, ofUnit ? [resolve(ofUnit)] : (call.directories ?? [])];
  for (const part of whole.split(/(?<!\\)\n/)) {
    const [number, text] = [next, part.replaceAll(/\s*\\\n\s*/g, ' ').trim()];
    next += part.split('\n').length;
    if (text === '' || text.startsWith('#') || text.length > LIMITS.lineLength) continue;
    const plain = text.replaceAll(/\$\(dirname "?\$0"?\)|\$\{0%\/\*\}/g, '$$0').replaceAll('~/', '$HOME/');
    // The keys of a unit look like variables.
    const constants = plain.split(/;\s*/).map((one) => (/^Exec\w+=/.test(one) ? null : ASSIGNMENT.exec(one)));
    for (const [, name = '', value = ''] of [...constants, /\bfor (\w+) in ([^;]*)/.exec(plain)].filter(
      (one) => one !== null,
    ))
      variables = new Map([...variables, [name, wordsIn(value, variables).slice(0, LIMITS.values)]]);
    const moves = [...plain.matchAll(/\bcd\s+([^;&|)]+)/g)];
    const directories =
      moves.length === 0
        ? lasting
        : moves.flatMap(([, to = '']) => pathsIn(to, { variables, directories: lasting })).slice(0, LIMITS.values);
    if (!call.isTable && !/\(\s*cd\s/.test(text)) lasting = directories;
    if (constants.includes(null) && !/^cd\s[^;&|]*(\|\|.*)?$/.test(text))
      yield {
        file,
        number,
        text,
        variables,
        directories,
        isAtBoot: call.isAtBoot === true || text.startsWith('@reboot'),
      };
  }
}

/** How to call task-org where the PATH is as short as cron's. */
export function programForScripts(dataDir: string): string {
  const installed = ['/usr/local/bin/task-org', '/usr/bin/task-org'].find(existsSync);
  const isDefault = dataDir === (installedService()?.dataDir ?? homeDataDir());
  const words = installed ? [installed] : process.argv.slice(0, 2);
  return [...words, ...(isDefault ? [] : ['--data-dir', dataDir])].map(quoteWord).join(' ');
}
