// Describes the command lines of both programs, from the definitions that parse them.
import type { Argument, Command, Option } from 'commander';
import { AGENT_FLAGS, loadSettings, PEER_USAGE } from '#agent/settings.ts';
import { createProgram } from '#cli/program.ts';
import { defineAllVerbs } from '#cli/verbs.ts';
import { PeerConfigSchema } from '#model/config-schema.ts';

/** A command, argument, flag or peer setting. A field that is false or empty is left out. */
export interface Entry {
  /** How many values it takes. */
  readonly arity?: 'one' | 'optional' | 'many';
  readonly default?: unknown;
  /** A default that the code applies, as the help text states it. */
  readonly stated?: string;
  readonly implies?: unknown;
  /** What follows the command's first argument is not parsed for options. */
  readonly passesThrough?: boolean;
  /** The peer settings that a flag changes. */
  readonly sets?: readonly string[];
  readonly aliases?: readonly string[];
  readonly choices?: readonly string[];
  readonly repeatable?: boolean;
  readonly required?: boolean;
  readonly conflicts?: readonly string[];
  /** Those of PROBES that its parser refuses. */
  readonly refuses?: readonly string[];
}

/** By command, then by flag, `#POSITION` of an argument, or '' for the command itself. */
export type CommandLine = Readonly<Record<string, Readonly<Record<string, Entry>>>>;

const STATED = /(?:(?:^|[(;] ?)default:?|by default) ([^;)]+)|\(([^()]+) (?:at first|by default)\)/;
const PROBES = ['0', '1', '65536', '1.5', '1m', 'all'];

export const pathOf = (command: Command): string =>
  command.parent ? `${pathOf(command.parent)} ${command.name()}` : command.name();

/** `task-org` with every verb defined. */
export async function wholeProgram(): Promise<Command> {
  const program = createProgram();
  await defineAllVerbs(program);
  return program;
}

type Described = { readonly [Field in keyof Entry]: Entry[Field] | undefined } & { readonly help?: string | undefined };

/** Of the help, only the default that it states is kept. */
function entry({ help = '', ...fields }: Described): Entry {
  const stated = STATED.exec(help)
    ?.slice(1)
    .find(Boolean);
  const isSet = ([name, value]: [string, unknown]): boolean =>
    name === 'default' ? value !== undefined : Array.isArray(value) ? value.length > 0 : Boolean(value);
  return Object.fromEntries(Object.entries({ ...fields, stated }).filter(isSet));
}

/** `--no-x` without `--x` makes x true, but only once the command line is parsed. */
const isLoneNegation = ({ options }: Command, option: Option): boolean =>
  option.negate && !options.some(({ long }) => long === option.long?.replace('--no-', '--'));

function valuesOf({ parseArg, argChoices, defaultValue }: Argument | Option) {
  if (argChoices !== undefined || parseArg === undefined) return { choices: argChoices };
  const parsed = PROBES.map((text) => {
    try {
      return { value: parseArg<unknown>(text, structuredClone(defaultValue)) };
    } catch {
      return undefined;
    }
  });
  return {
    repeatable: parsed.some((one) => Array.isArray(one?.value)),
    refuses: PROBES.filter((_, i) => parsed[i] === undefined),
  };
}

function optionEntry(command: Command, option: Option): Entry {
  // Commander's types leave these out.
  const { conflictsWith, implied } = option as Option & { conflictsWith: string[]; implied?: object };
  return entry({
    help: option.description,
    aliases: option.long && option.short ? [option.short] : [],
    arity: option.variadic ? 'many' : option.required ? 'one' : option.optional ? 'optional' : undefined,
    default: command.getOptionValue(option.attributeName()) ?? (isLoneNegation(command, option) || undefined),
    implies: implied,
    required: option.mandatory,
    conflicts: conflictsWith,
    ...valuesOf(option),
  });
}

/** Leaves out the hidden commands and flags of Docker Compose that are only refused, so that they can be implemented. */
function commandEntries(command: Command): [string, Record<string, Entry>][] {
  const own = command as Command & { _passThroughOptions: boolean; _defaultCommandName: string | null };
  const isRefused = (option: Option) =>
    option.hidden && (command as never as NodeJS.EventEmitter).listenerCount(`option:${option.name()}`) > 1;
  const visible = command.createHelp().visibleCommands(command);
  const entries = [
    [
      '',
      entry({
        help: command.description(),
        aliases: command.aliases(),
        passesThrough: own._passThroughOptions,
        default: own._defaultCommandName ?? undefined,
      }),
    ],
    ...command.registeredArguments.map((one, i) => [
      `#${i + 1}`,
      entry({
        help: one.description,
        arity: one.variadic ? 'many' : 'one',
        default: one.defaultValue,
        required: one.required,
        ...valuesOf(one),
      }),
    ]),
    ...command.options
      .filter((one) => !isRefused(one))
      .map((one) => [one.long ?? one.short, optionEntry(command, one)]),
  ];
  const subcommands = command.commands.filter((one) => visible.includes(one) || one.description() !== '');
  return [[pathOf(command), Object.fromEntries(entries)], ...subcommands.flatMap(commandEntries)];
}

/** A valid value for each flag that stands for a setting. */
const PEER_SAMPLES: Readonly<Record<string, string>> = {
  runtime: 'none',
  listen: '/ip4/127.0.0.1/tcp/1',
  label: 'a=b',
  priority: '1',
  'log-level': 'warn',
  set: 'name=a',
};

function settingsSetBy(name: string, takesValue: boolean): string[] {
  if (name === 'config') return [];
  const { origins } = loadSettings([`--${name}`, ...(takesValue ? [PEER_SAMPLES[name] ?? 'a'] : [])], {});
  return Object.keys(origins).filter((key) => origins[key] === 'flag');
}

function peerFlags(): Record<string, Entry> {
  const parsed: Readonly<Record<string, { readonly type: string; readonly multiple?: boolean }>> = AGENT_FLAGS;
  const flags = [...PEER_USAGE.matchAll(/^ {2}--([\w-]+)(?: (\S+))? {2,}(.+)$/gm)].map(([, name = '', value, help]) => {
    const flag = parsed[name];
    const takesValue = flag ? flag.type === 'string' : value !== undefined;
    const sets = flag && settingsSetBy(name, takesValue);
    return [`--${name}`, entry({ help, arity: takesValue ? 'one' : undefined, repeatable: flag?.multiple, sets })];
  });
  return Object.fromEntries([['', entry({ help: PEER_USAGE.split('\n\n')[1] })], ...flags]);
}

interface Setting {
  readonly default?: unknown;
  readonly enum?: readonly string[];
  readonly anyOf?: readonly { readonly const?: string }[];
  readonly properties?: Readonly<Record<string, Setting>>;
}

const settingEntries = (schema: Setting, prefix = ''): [string, Entry][] =>
  Object.entries(schema.properties ?? {}).flatMap(([name, one]): [string, Entry][] => {
    if (one.properties) return settingEntries(one, `${prefix}${name}.`);
    const choices = one.enum ?? one.anyOf?.flatMap((choice) => choice.const ?? []);
    return [[prefix + name, entry({ default: one.default, choices })]];
  });

export const currentCommandLine = async (): Promise<CommandLine> => ({
  ...Object.fromEntries(commandEntries(await wholeProgram())),
  'task-org-peer': peerFlags(),
  'task-org-peer --set': Object.fromEntries(settingEntries(PeerConfigSchema as Setting)),
});
