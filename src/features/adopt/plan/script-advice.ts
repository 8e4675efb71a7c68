import { basename } from 'node:path';
import { isWithin } from '../../../model/host-access.ts';
import { quoteWord } from '../../../model/shell-words.ts';
import { type HostScript, wordsIn } from './host-scripts.ts';

// Which lines of a machine's scripts concern a project, and what to write in their place. Pure.

const COMPOSE = /(?:\/[\w/.-]*\/)?\bdocker[ -]compose(?=\s|$)/g;
/** A call of Docker, up to the end of its command. */
const DOCKER = /(?:\/[\w/.-]*\/)?\bdocker\s+(?:container\s+)?(?!compose\b)([a-z]+)([^;|&<>)`]*)/g;
const SAME_VERBS = ['exec', 'logs', 'restart', 'start', 'stop'];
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
  const { name, directory, program, containers, data } = subject;
  const containerIn = (text: string) => containers.find((one) => wordsIn(text).includes(one.name));
  const namesProject = (text: string): boolean =>
    wordsIn(text).some((word) => isWithin(word, directory)) ||
    text.includes(`${directory}/`) ||
    new RegExp(`\\s(-p|--project-name)[ =]${name}(\\s|$)`).test(text);
  const dataIn = (text: string) =>
    data.find(
      ({ path, dockerVolume }) =>
        (text.includes(path) && wordsIn(text).some((word) => isWithin(word, path) || path.includes(' '))) ||
        wordsIn(text).some((word) =>
          word === dockerVolume
            ? text.includes('docker')
            : word.startsWith('/') && !COMMON.includes(word) && isWithin(path, word.replace(/\/\*?$/, '') || word),
        ),
    );
  return scripts.flatMap(({ file, kind, lines }) => {
    const isOwnFile = kind !== 'table' && (isWithin(file, directory) || lines.some(({ text }) => namesProject(text)));
    const hasVariable = lines.some(({ text }) => /^(export )?\w+=/.test(text) && containerIn(text));
    let isElsewhere = false;
    return lines.flatMap(({ number, text, isAtBoot }): ScriptAdvice[] => {
      // A script may visit the folders of several projects.
      if (/(\bcd\s+|\s-f\s+)['"]?\//.test(text) || kind === 'table') isElsewhere = !namesProject(text);
      const isCompose = text.search(COMPOSE) >= 0 && (namesProject(text) || (isOwnFile && !isElsewhere));
      const notes: string[] = [];
      let replacement = text.replaceAll(DOCKER, (call, verb: string, rest: string) => {
        const container = containerIn(rest);
        if (container === undefined && !(hasVariable && rest.includes('$'))) return call;
        const renamed = (to = ''): string =>
          rest.replace(new RegExp(`(?<=[\\s'"])${container?.name.replaceAll('.', '\\.')}(?=[\\s'":]|$)`), to);
        if (SAME_VERBS.includes(verb)) return `${program} ${verb}${renamed(container?.task)}`;
        if (verb === 'cp' && container) return `${program} compose -p ${name} cp${renamed(container.service)}`;
        notes.push(`it would act on the old container; task-org knows it as ${container?.task ?? `a task of ${name}`}`);
        return call;
      });
      if (isAtBoot && (isCompose || /\bdocker\s+(re)?start\b/.test(text)) && (isCompose || replacement !== text)) {
        const how = kind === 'unit' ? `systemctl disable ${quoteWord(basename(file))}` : 'remove this line';
        const isStart = /\s(up|start|restart)(\s|$)/.test(text);
        const note = `it starts the old containers at each boot, and the cluster needs no such step: ${how}`;
        if (isStart) return [{ file, line: number, text, notes: [note] }];
        if (kind === 'unit') return [];
      }
      const flag = /\s(-p|--project-name)[ =]/.test(text.slice(text.search(COMPOSE)).split(/\s(?:exec|run)\s/)[0] ?? '')
        ? ''
        : ` -p ${name}`;
      if (isCompose) replacement = replacement.replaceAll(COMPOSE, () => `${program} compose${flag}`);
      // The project's directory before a Compose command is only where that runs.
      const rest = text.replace(/\s(-f|--file|--project-directory)[ =]\S+/g, '').replace(/^WorkingDirectory=.*/, '');
      const used = dataIn(isCompose ? rest.replace(/\bcd\s+\S+/, '') : rest);
      if (used !== undefined) {
        const [cp, place] = [`${program} compose -p ${name} cp`, quoteWord(used.place)];
        notes.push(
          `${used.path} keeps its old files; read the present ones with ${cp} ${place} - >FILE.tar, and add one with ${cp} FILE ${place}`,
        );
      }
      if (replacement === text && notes.length === 0) return [];
      return [{ file, line: number, text, notes, ...(replacement !== text && { replacement }) }];
    });
  });
}
