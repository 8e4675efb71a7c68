import { basename } from 'node:path';
import { isWithin } from '../../../model/host-access.ts';
import { quoteWord } from '../../../model/shell-words.ts';
import { type HostScript, wordsIn } from './host-scripts.ts';
import { overlaps } from '../../../model/host-paths.ts';

// Which lines of a machine's scripts concern a project, and what to write in their place. Pure.

const COMPOSE = /(?:\/[\w/.-]*\/)?\bdocker[ -]compose(?=\s|$)/g;
/** A call of Docker, up to the end of its command. */
const DOCKER = /(?:\/[\w/.-]*\/)?\bdocker\s+(?:container\s+)?(?!compose\b)([a-z]+)([^;|&<>)`]*)/g;
const EXEC_OPTIONS = /^(\s+((-[dit]*[euw]|--env|--env-file|--user|--workdir)\s+("[^"]*"|'[^']*'|[^\s'"])+|-\S+))*/;
const STATE_VERBS = ['restart', 'start', 'stop'];
/** Too many scripts name these for other reasons. */
const COMMON = ['/', '/tmp', '/var', '/var/lib'];

export interface ScriptSubject {
  readonly name: string;
  readonly directory: string;
  /** How to call task-org. */
  readonly program: string;
  readonly containers: readonly { readonly name: string; readonly service: string; readonly task: string }[];
  /** The folders and Docker volumes that are no longer used. `place` is `SERVICE:PATH`. */
  readonly data: readonly {
    readonly path: string;
    readonly dockerVolume?: string | undefined;
    readonly place: string;
  }[];
}

export interface ScriptAdvice {
  readonly file: string;
  readonly line: number;
  readonly text: string;
  /** The line to use in its place, if there is one. */
  readonly replacement?: string;
  readonly notes: readonly string[];
}

export function adviseScripts(scripts: readonly HostScript[], subject: ScriptSubject): ScriptAdvice[] {
  const { name, directory, program, containers } = subject;
  const namesProject = (text: string): boolean =>
    wordsIn(text).includes(directory) ||
    text.includes(`${directory}/`) ||
    new RegExp(`\\s(-p|--project-name)[ =]${name}(\\s|$)`).test(text);
  const setsName = ({ text }: { text: string }): boolean =>
    /^(export |local )?\w+=|^for /.test(text) && containers.some((one) => wordsIn(text).includes(one.name));
  return scripts.flatMap(({ file, kind, lines }) => {
    const hasVariable = lines.some(setsName);
    let isHere = kind !== 'table' && (isWithin(file, directory) || lines.some(({ text }) => namesProject(text)));
    return lines.flatMap(({ number: line, text, isAtBoot }): ScriptAdvice[] => {
      // A script may visit the folders of several projects.
      if (/(\bcd\s+|compose\s+-f\s+)['"]?\//.test(text) || kind === 'table') isHere = namesProject(text);
      const composeAt = text.search(COMPOSE);
      const isCompose = composeAt >= 0 && (isHere || namesProject(text));
      const notes: string[] = [];
      let replacement = replaceDocker(text, subject, hasVariable || isCompose, notes);
      if (isAtBoot && (isCompose || replacement !== text || notes.length > 0)) {
        const how = kind === 'unit' ? `systemctl disable ${quoteWord(basename(file))}` : 'remove this line';
        const note = `it starts the old containers at each boot, and the cluster needs no such step: ${how}`;
        if (/\s(up|start|restart)(\s|$)/.test(text)) return [{ file, line, text, notes: [note] }];
        if (/^Exec(Stop|Reload)/.test(text)) return [];
      }
      const hasName = /\s(-p|--project-name)[ =]/.test(text.slice(composeAt).split(/\s(?:exec|run)\s/)[0] ?? '');
      if (isCompose)
        replacement = replacement.replaceAll(COMPOSE, () => `${program} compose${hasName ? '' : ` -p ${name}`}`);
      // Before a Compose command, the project's directory only says where that runs.
      notes.push(...describeData(isCompose ? text.replace(/\b(cd|project-directory)[\s=]+\S+/g, '') : text, subject));
      if (replacement === text && notes.length === 0) return [];
      return [{ file, line, text, notes, ...(replacement !== text && { replacement }) }];
    });
  });
}

/** Replaces the calls of Docker that name one of the containers, and adds a note for those that have no equivalent. */
function replaceDocker(
  text: string,
  { name, program, containers }: ScriptSubject,
  hasVariable: boolean,
  notes: string[],
): string {
  const named = (word: string) => containers.find((one) => one.name === word.replace(/^['"]|(:.*|['"])$/g, ''));
  const isOwn = (word: string): boolean => named(word) !== undefined || (hasVariable && /^"?\$/.test(word));
  return text.replaceAll(DOCKER, (call, verb: string, rest: string) => {
    const at = verb === 'exec' ? (EXEC_OPTIONS.exec(rest)?.[0].length ?? 0) : 0;
    // Only the first operand of exec is a container.
    const operands = rest.slice(at).match(verb === 'exec' ? /\S+/ : /\S+/g) ?? [];
    const own = operands.filter(isOwn);
    if (own.length === 0) return call;
    const renamed = (to: 'task' | 'service'): string =>
      rest.slice(0, at) +
      rest.slice(at).replace(verb === 'exec' ? /\S+/ : /\S+/g, (word) => {
        const container = named(word);
        return container ? word.replace(container.name, container[to]) : word;
      });
    if (verb === 'cp' && own.some(named)) return `${program} compose -p ${name} cp${renamed('service')}`;
    if (verb === 'exec' || verb === 'logs' || (STATE_VERBS.includes(verb) && own.length === operands.length))
      return `${program} ${verb}${renamed('task')}`;
    notes.push(
      `it would act on the old container; task-org knows it as ${named(own[0] ?? '')?.task ?? `a task of ${name}`}`,
    );
    return call;
  });
}

function describeData(text: string, { name, program, data }: ScriptSubject): string[] {
  const words = text.startsWith('WorkingDirectory=')
    ? []
    : wordsIn(text).map((word) => word.replace(/(?<=.)\/\*?$/, ''));
  const used = data.find(({ path, dockerVolume }) =>
    words.some((word) =>
      word.startsWith('/')
        ? overlaps(word, path) && !COMMON.includes(word)
        : word === dockerVolume && text.includes('docker'),
    ),
  );
  if (used === undefined) return [];
  const [cp, place] = [`${program} compose -p ${name} cp`, quoteWord(used.place)];
  return [
    `${used.path} keeps its old files; read the present ones with ${cp} ${place} - >FILE.tar, and add one with ${cp} FILE ${place}`,
  ];
}
