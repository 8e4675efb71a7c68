import { basename } from 'node:path';
import { isWithin } from '#model/host-access.ts';
import { quoteWord } from '#model/shell-words.ts';
import { pathsIn, type ScriptLine, wordsIn } from './script-lines.ts';

// Which lines of a machine's scripts concern a project, and what to write in their place. Pure.

const COMPOSE = /(?:\/[\w/.-]*\/)?\bdocker[ -]compose(?=\s|$)/g;
/** A call of Docker, up to the end of its command. */
const DOCKER = /(?:\/[\w/.-]*\/)?\bdocker\s+(?:container\s+)?(?!compose\b)([a-z]+)([^;|&<>)`]*)/g;
const EXEC_OPTIONS = /^(\s+((-[dit]*[euw]|--env|--env-file|--user|--workdir)\s+("[^"]*"|'[^']*'|[^\s'"])+|-\S+))*/;
/** The parts of a line that name no files of this machine: a schedule, a change of directory, and a command for a container. */
const NO_PATHS =
  /^([\d*,/-]+\s+){3}\S+\s+\S+|\b(cd|for \w+ in)\s[^;&|]+|(docker(-compose)?|task-org)(?!\s+run)\s[^;&|<>]*/g;
const STATE_VERBS = ['restart', 'start', 'stop'];
/** The peer would undo these, or not know of them. Any other verb works on the cluster's container as it did on Docker's. */
const CONTROL_VERBS = [...STATE_VERBS, 'kill', 'pause', 'unpause', 'rm', 'update'];
/** These paths are ignored, because too many scripts name them for other reasons. */
const COMMON = ['/', '/*', '/tmp', '/var', '/var/lib'];
const ONE_FILE_SYSTEM = /\s--one-file-system\b|\b(rsync|restic|borg|cp)\s([^;&|]*\s)?-[a-zA-Z]*x/;

export interface ScriptSubject {
  readonly name: string;
  readonly directory: string;
  /** How to call task-org. */
  readonly program: string;
  readonly containers: readonly {
    readonly name: string;
    readonly service: string;
    readonly task: string;
    /** The cluster's container gets this name. */
    readonly keepsName: boolean;
  }[];
  /** The paths that are mounts of live folders, or may become such. */
  readonly folders?: readonly string[];
  /** The Docker volumes that are no longer used. `place` is `SERVICE:PATH`. */
  readonly data: readonly {
    readonly path: string;
    readonly dockerVolume: string;
    readonly place: string;
    /** The data's place in the backups, as the `TASK:PATH` that `volume cp` takes. */
    readonly inBackup?: string;
    readonly isStopped?: boolean;
  }[];
}

export interface ScriptAdvice {
  readonly file: string;
  readonly line: number;
  readonly text: string;
  /** The line to use instead of `text`, if task-org has an equivalent. */
  readonly replacement?: string;
  readonly notes: readonly string[];
}

/** Spells out the variables that stand for Docker's programs. */
const withPrograms = (line: ScriptLine): ScriptLine => ({
  ...line,
  text: line.text.replaceAll(/("?)\$\{?(\w+)\}?\1(?=\s)/g, (written, _, name: string) => {
    const value = line.variables.get(name)?.join(' ') ?? '';
    return /^(sudo )?(\S*bin\/)?docker(-compose)?( |$)/.test(value) ? value : written;
  }),
});

export function adviseScripts(written: readonly ScriptLine[], subject: ScriptSubject): ScriptAdvice[] {
  const lines = written.map(withPrograms);
  const stopping = new Set(lines.flatMap(({ file, text }) => (/\bdocker\b.*\s(stop|down)\b/.test(text) ? file : [])));
  return lines.flatMap((line): ScriptAdvice | [] => {
    const { file, number, text, isAtBoot, directories } = line;
    const isCompose = text.search(COMPOSE) >= 0 && isAbout(line, subject);
    const notes: string[] = [];
    let replacement = replaceDocker(line, subject, isCompose, notes);
    if (isAtBoot && (isCompose || replacement !== text || notes.length > 0)) {
      const how = file.endsWith('.service') ? `systemctl disable ${quoteWord(basename(file))}` : 'remove this line';
      const note = `it starts the old containers at each boot, and the cluster needs no such step: ${how}`;
      if (/\s(up|start|restart)(\s|$)/.test(text)) return { file, line: number, text, notes: [note] };
      if (/^Exec(Stop|Reload)/.test(text)) return [];
    }
    // task-org finds the project as Compose does, so the rest of the line stays.
    if (isCompose) replacement = replacement.replaceAll(COMPOSE, () => `${subject.program} compose`);
    if (isCompose && (directories.length > 1 || /[*$]/.test(directories[0] ?? '')))
      notes.push('it visits several folders, so change it only once all their projects are adopted');
    notes.push(...describeData(text.replace(NO_PATHS, ''), line, subject, stopping.has(file)));
    notes.push(...describeSkipped(line, subject));
    if (replacement === text && notes.length === 0) return [];
    return { file, line: number, text, notes, ...(replacement !== text && { replacement }) };
  });
}

/** Whether a line reaches this container with a verb such as `exec`, `logs` or `cp`. */
export const usesContainer = (lines: readonly ScriptLine[], name: string): boolean =>
  lines
    .map(withPrograms)
    .some(({ text, variables }) =>
      [...text.matchAll(DOCKER)].some(
        ([, verb = '', rest = '']) =>
          !CONTROL_VERBS.includes(verb) &&
          rest.split(/\s+/).some((word) => wordsIn(word.replace(/:.*/, ''), variables).includes(name)),
      ),
    );

/** Whether either path is at or below the other. A component of `pattern` may be `*`, or an argument such as `$1`. */
function overlapsPattern(pattern: string, path: string): boolean {
  const names = path.split('/');
  return pattern
    .split('/')
    .every((name, i) => i >= names.length || name === names[i] || name === '*' || (i > 1 && /^\$\d$/.test(name)));
}

/** Whether the Compose command of a line is about the project. */
export function isAbout(line: ScriptLine, { name, directory }: Pick<ScriptSubject, 'name' | 'directory'>): boolean {
  const options = /compose((\s+-\S+(\s+(?!-)\S+)?)*)/.exec(line.text)?.[1] ?? '';
  const given = (flag: RegExp): string | undefined => new RegExp(`\\s(?:${flag.source})[ =](\\S+)`).exec(options)?.[1];
  const [project, place] = [given(/-p|--project-name/), given(/-f|--file|--project-directory/)];
  if (project !== undefined) return wordsIn(project, line.variables).includes(name);
  return pathsIn(place ?? '.', line).some(
    (path) => overlapsPattern(path, directory) && path.split('/').length >= directory.split('/').length,
  );
}

/** Replaces the calls of Docker that name one of the containers, and adds a note for those that have no equivalent. */
function replaceDocker(
  { text, variables }: ScriptLine,
  { name, program, containers }: ScriptSubject,
  isCompose: boolean,
  notes: string[],
): string {
  const named = (word: string) =>
    containers.find((one) => wordsIn(word.replace(/:.*/, ''), variables).includes(one.name));
  return text.replaceAll(DOCKER, (call, verb: string, rest: string) => {
    // Only the first operand of exec is a container.
    const [at, operand] = verb === 'exec' ? [EXEC_OPTIONS.exec(rest)?.[0].length ?? 0, /\S+/] : [0, /\S+/g];
    const operands = rest.slice(at).match(operand) ?? [];
    const own = operands.filter((word) => named(word) || (isCompose && /^"?\$\(/.test(word)));
    if (own.length === 0) return call;
    if (!CONTROL_VERBS.includes(verb) && own.every((word) => named(word)?.keepsName)) return call;
    const renamed = (to: 'task' | 'service'): string =>
      rest.slice(0, at) +
      rest.slice(at).replace(operand, (word) => word.replace(named(word)?.name ?? '', named(word)?.[to] ?? ''));
    if ((verb === 'cp' || verb === 'kill') && !own.join().includes('$'))
      return `${program} compose -p ${name} ${verb}${renamed('service')}`;
    if (verb === 'exec' || verb === 'logs' || (STATE_VERBS.includes(verb) && own.length === operands.length))
      return `${program} ${verb}${renamed('task')}`;
    notes.push(
      `the cluster manages this container now; task-org knows it as ${named(own[0] ?? '')?.task ?? `a task of ${name}`}`,
    );
    return call;
  });
}

/** The operands of tar are relative to the directory of its option -C, which is not itself archived. */
function pathsUsed(text: string, line: ScriptLine): string[] {
  const [first = '', ...rest] = /\btar\s/.test(text) ? text.split(/\s-C\s+/) : [text];
  const moved = rest.flatMap((part) => {
    const [directory = '', ...operands] = part.split(/\s+/);
    const isCreating = /\btar\s+-?\w*c/.test(text) && operands.length > 0;
    return pathsIn([...operands, isCreating ? '' : '.'].join(' '), { ...line, directories: pathsIn(directory, line) });
  });
  return [...pathsIn(first, line), ...moved].filter((path) => !COMMON.includes(path));
}

/** A tool that stays on one file system takes a mount below its paths for an empty directory. */
function describeSkipped(line: ScriptLine, { folders = [] }: ScriptSubject): string[] {
  const paths = ONE_FILE_SYSTEM.test(line.text) ? pathsIn(line.text, line) : [];
  return folders
    .filter((folder) => !paths.includes(folder) && paths.some((path) => isWithin(folder, path)))
    .map((folder) => `it stays on one file system, so it would skip ${folder}; name that path too`);
}

/** Returns a note for each adopted volume that the line uses. `stops` is true if the script stops containers. */
function describeData(
  text: string,
  line: ScriptLine,
  { name, program, data }: ScriptSubject,
  stops: boolean,
): string[] {
  const paths = pathsUsed(text, line);
  const volumes = text.includes('docker') ? wordsIn(text, line.variables) : [];
  const used = data.filter(
    ({ path, dockerVolume }) => volumes.includes(dockerVolume) || paths.some((one) => overlapsPattern(one, path)),
  );
  return [...new Map(used.map((one) => [one.place, one])).values()].map(({ path, place, inBackup, isStopped }) => {
    // The line may be about one directory in the folder.
    const [only = '', ...others] = paths.filter((one) => overlapsPattern(one, path));
    const isPart = others.length === 0 && only.startsWith(`${path}/`) && !/[*?$%]/.test(only);
    const below = isPart ? only.slice(path.length) : '';
    const [cp, to] = [`${program} compose -p ${name} cp`, quoteWord(place + below)];
    const stopped =
      inBackup && (stops || isStopped)
        ? `; while the service is stopped, read them with ${program} volume cp -a ${quoteWord(`${inBackup}/.`)} DIR`
        : '';
    return `${path} keeps its old files; read the present ones with ${cp} ${to} - >FILE.tar, and add one with ${cp} FILE ${to}${stopped}`;
  });
}
