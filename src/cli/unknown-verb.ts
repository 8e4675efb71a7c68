import type { Command } from 'commander';
import { defineAllVerbs } from './verbs.ts';

// Says where a word leads that is no command. Similar spelling alone would take `upgrade` for `migrate`.

/** Words from other tools and from everyday speech, with the commands that do what they mean. */
const MEANINGS: readonly (readonly [words: string, ...commands: string[]])[] = [
  ['upgrade', 'compose update', 'cluster upgrade'],
  ['cp copy', 'compose cp', 'volume cp', 'offsite cp'],
  ['chaos simulate', 'scenario run', 'try', 'what-if'],
  ['undo revert undelete', 'restore', 'rollback', 'compose update'],
  ['recover', 'restore', 'cluster restore', 'cluster recover'],
  ['snapshot snapshots backups', 'restore', 'backup now', 'backup ls'],
  ['ls list tasks containers container services', 'ps', 'node ls', 'compose ls'],
  ['stack stacks', 'compose ls', 'compose'],
  ['nodes machine machines hosts peers', 'node ls'],
  ['deploy create', 'up', 'run', 'apply'],
  ['delete remove kill', 'rm', 'down', 'stop'],
  ['shell sh bash ssh attach', 'exec'],
  ['dashboard web gui', 'ui'],
  ['login', 'ui', 'context', 'user'],
  ['join invite', 'token'],
  ['info health', 'status', 'doctor'],
  ['describe explain', 'why', 'inspect'],
  ['move', 'migrate', 'adopt', 'node drain'],
  ['failover', 'what-if', 'try', 'migrate'],
  ['drill', 'try', 'verify'],
  ['check scrub fsck', 'verify', 'try', 'doctor'],
  ['alert alerts notify', 'webhook'],
  ['images', 'image ls'],
  ['volumes', 'volume ls'],
];
const MAX_SUGGESTIONS = 6;

const subcommandsOf = (command: Command): Command[] => command.createHelp().visibleCommands(command);

/** The commands that `word` may mean, each with its description: by its meaning, or else the subcommands of that name. */
export async function commandsFor(word: string, program: Command): Promise<[path: string, description: string][]> {
  await defineAllVerbs(program);
  const all = new Map<string, Command>();
  for (const verb of subcommandsOf(program)) {
    all.set(verb.name(), verb);
    for (const one of subcommandsOf(verb)) all.set(`${verb.name()} ${one.name()}`, one);
  }
  const meant = MEANINGS.find(([words]) => words.split(' ').includes(word))?.slice(1);
  const paths = meant ?? [...all.keys()].filter((path) => path.endsWith(` ${word}`));
  return paths.slice(0, MAX_SUGGESTIONS).map((path) => [path, all.get(path)?.description() ?? '']);
}

export const KNOWN_WORDS: readonly string[] = MEANINGS.flatMap(([words]) => words.split(' '));
