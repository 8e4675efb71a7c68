import { TaskOrgError } from '#model/errors.ts';
import { type ConnectionOptions, hasConnectionOptions } from '#terminal/connection-options.ts';

// Reads what the command line asks for, without I/O.

export interface Flags extends ConnectionOptions {
  readonly at?: string;
  readonly backup?: string;
  readonly offsite?: true;
  readonly from?: string;
  /** The id of an entry, if one is given. */
  readonly trash?: string | true;
  readonly stack?: string;
  readonly dataOnly?: true;
  readonly mixTimes?: true;
  readonly delete?: true;
  readonly wholeDatabase?: true;
  readonly partOfDatabase?: true;
  readonly verify?: true;
  readonly dryRun?: true;
  readonly yes?: true;
  readonly format?: string;
  readonly keyFile?: string;
  readonly cluster?: string;
  readonly skipImage?: readonly string[];
  readonly stagingDir?: string;
}

/** The task and the stack that one name may mean. At least one is set. */
export interface Names {
  readonly task?: string;
  readonly stack?: string;
}

export interface Subject {
  readonly kind: 'task' | 'stack';
  readonly name: string;
}

export type Request =
  | { readonly kind: 'path'; readonly text: string }
  | { readonly kind: 'whole'; readonly names: Names | undefined; readonly isOffsite: boolean };

export const invalid = (message: string, hint = 'task-org restore --help'): TaskOrgError =>
  new TaskOrgError('invalid_input', message, { hint });

/** Whether a flag is given that only a snapshot which this program opens itself can use. */
export const hasSourceFlags = (flags: Flags): boolean =>
  (flags.keyFile ?? flags.cluster ?? flags.skipImage ?? flags.stagingDir) !== undefined || hasConnectionOptions(flags);

/** `typed` is `name` before a service's name was replaced by its task's. Throws invalid_input. */
export function readRequest(name: string | undefined, typed: string | undefined, flags: Flags): Request {
  const { stack, at, backup, offsite, from } = flags;
  const isOffsite = offsite === true || from !== undefined || backup?.includes('@') === true;
  if (name !== undefined && stack !== undefined) throw invalid(`give either ${typed} or --stack ${stack}`);
  if (name === '' || name?.startsWith(':') || stack === '' || backup === '' || from === '')
    throw invalid('a name or an id is empty');
  if (!isOffsite && hasSourceFlags(flags))
    throw invalid('a flag for off-site snapshots is given', 'add --offsite or --from, or leave it out');
  if (flags.mixTimes && (at === undefined || isOffsite || name?.includes(':')))
    throw invalid("--mix-times applies only to a stack with --at, from the cluster's own backups");
  // A stack's other data sets need a time.
  if (at !== undefined && backup !== undefined && (isOffsite || name?.includes(':')))
    throw invalid('give either --at or --backup, not both');
  if (flags.trash !== undefined && name?.includes(':'))
    throw invalid('--trash brings back a whole stack or task, not one path', `restore ${name.split(':')[0]} first`);
  if (name?.includes(':')) return { kind: 'path', text: name };
  if (name?.includes('/'))
    throw invalid(
      `${name}: a path needs its task, as in TASK:/path`,
      'task-org restore lists the tasks and their paths',
    );
  if (flags.wholeDatabase || flags.partOfDatabase)
    throw invalid('--whole-database and --part-of-database apply only to TASK:PATH');
  if (stack !== undefined) return { kind: 'whole', names: { stack }, isOffsite };
  if (name !== undefined) return { kind: 'whole', names: { task: name, stack: typed ?? name }, isOffsite };
  if ((at ?? backup ?? flags.yes) !== undefined && flags.trash === undefined)
    throw invalid('name what to restore: TASK:PATH, a task or a stack', 'task-org restore lists them');
  return { kind: 'whole', names: undefined, isOffsite };
}

/** Only a snapshot restores several tasks at once. Throws invalid_input. */
export function checkSeveralTasks(names: readonly string[], flags: Flags): void {
  const requests = names.map((name) => readRequest(name, name, flags));
  if (!requests.every((one) => one.kind === 'whole' && one.isOffsite))
    throw invalid(
      'give one task, stack or TASK:PATH',
      'several whole tasks can be restored at once with --offsite or --from',
    );
}

/** Of those that exist, the one that is meant. Throws invalid_input if there are both. */
export function subjectOf({ task, stack }: Partial<Record<keyof Names, string | undefined>>): Subject | undefined {
  if (task !== undefined && stack !== undefined)
    throw invalid(
      `${stack} is the name of both a stack and ${task === stack ? 'a task' : 'its service'}`,
      `write --stack ${stack} for the stack, or ${task === stack ? `${task}.0` : task} for the task`,
    );
  if (task !== undefined) return { kind: 'task', name: task };
  return stack === undefined ? undefined : { kind: 'stack', name: stack };
}

/** As it is written on the command line. */
export const argumentOf = ({ kind, name }: Subject): string => (kind === 'stack' ? `--stack ${name}` : name);
