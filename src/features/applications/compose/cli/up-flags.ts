import { TaskOrgError } from '#model/errors.ts';
import { confirm } from '#terminal/confirm.ts';
import { printWarnings } from '#terminal/output.ts';

export interface UpFlags {
  readonly detach?: boolean;
  readonly wait?: boolean;
  readonly waitTimeout?: number;
  readonly dryRun?: boolean;
  /** Implies `dryRun`. */
  readonly check?: boolean;
  /** Undefined: only missing images. */
  readonly build?: boolean;
  readonly pull?: string;
  readonly quietPull?: boolean;
  /** False: only the named services, which do not wait for the others. */
  readonly deps?: boolean;
  /** For `compose run`, whose standard output belongs to the command: the service whose dependencies these are. */
  readonly dependenciesOf?: string;
  /** False: `--no-recreate`. */
  readonly recreate?: boolean;
  /** False: `--no-start`. */
  readonly start?: boolean;
  readonly scale?: readonly string[];
  /** Seconds. */
  readonly timeout?: number;
  readonly abortOnContainerExit?: boolean;
  readonly abortOnContainerFailure?: boolean;
  readonly exitCodeFrom?: string;
  /** For the logs that it shows. */
  readonly color?: boolean;
  readonly logPrefix?: boolean;
  readonly timestamps?: boolean;
  readonly forceRecreate?: boolean;
  readonly removeOrphans?: boolean;
  readonly importVolumes?: boolean;
  readonly replaceVolumes?: boolean;
  readonly importBinds?: boolean;
  readonly storage?: readonly string[];
  /** Set by `up`, the only command that imports the host paths which are declared as replicated. */
  readonly mayImport?: boolean;
  /** Set for an update with new files. */
  readonly isEdit?: boolean;
  /** Takes the questions that would be asked at a terminal. They then count as answered with yes. */
  readonly onQuestion?: (question: string) => void;
  /** The files have the times of a checkout, which say nothing about their age. */
  readonly ignoresTimes?: boolean;
  readonly bindsOn?: string;
  readonly replication?: 'sync' | 'none';
  readonly deleteFiles?: boolean;
  readonly useProject?: readonly string[];
  readonly useCluster?: readonly string[];
  readonly yes?: boolean;
  readonly format?: string;
}

/** False for a plain dry run, which prints its plan in spite of what `up` would refuse. */
export const isStrict = ({ dryRun, check }: UpFlags): boolean => !dryRun || check === true;

/** Runs a step that may refuse the deployment. A plain dry run goes on to print its plan, and then exits with 1. It needs no peer. */
export async function checkForUp<T>(flags: UpFlags, check: () => T | Promise<T>): Promise<T | undefined> {
  try {
    return await check();
  } catch (error) {
    if (isStrict(flags) || !(error instanceof TaskOrgError)) throw error;
    printWarnings([[error.message, error.hint].filter(Boolean).join('; ')]);
    if (error.code !== 'unreachable') process.exitCode = 1;
    return undefined;
  }
}

/** A dry run asks nothing. `--check` fails instead, as `up` does without a terminal. */
export async function confirmUp(question: string, { dryRun, check, yes, onQuestion }: UpFlags): Promise<void> {
  if (onQuestion !== undefined) return onQuestion(question);
  if (check && !yes) throw new TaskOrgError('refused', `up would ask: ${question}`, { hint: 'to agree, add --yes' });
  if (!dryRun) await confirm(question, yes);
}
