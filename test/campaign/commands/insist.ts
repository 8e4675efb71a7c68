import { setTimeout as delay } from 'node:timers/promises';
import type { Command, Session } from './session.ts';

const ATTEMPTS = 5;
const RETRY_MS = 2_000;

export interface Attempts {
  readonly output: string;
  readonly codes: readonly (number | null)[];
}

/**
 * Repeats a command, without its fault, until it succeeds or `isDone`. The user adds `--yes` when told to, and repairs the backups if
 * the command is refused while they fail.
 */
export async function insist(session: Session, command: Command, isDone?: () => Promise<boolean>): Promise<Attempts> {
  const codes: (number | null)[] = [];
  let output = '';
  for (let next = command; codes.length < ATTEMPTS;) {
    const result = await session.run(next);
    output += result.output;
    codes.push(result.code);
    if (result.code === 0 || (await isDone?.())) return { output, codes };
    if (result.output.includes('add --yes') && !next.args.includes('--yes')) {
      next = { ...next, args: [...next.args, '--yes'] };
      continue;
    }
    next = { ...next, fault: undefined };
    if (result.code !== null) session.repairBackups();
    await delay(RETRY_MS);
  }
  return session.fail('refused', `${command.args.join(' ')} failed ${ATTEMPTS} times`);
}

/** A command that deletes needs a confirmation, which nobody can give without a terminal. */
export async function expectRefusal(session: Session, args: readonly string[]): Promise<void> {
  await session.cluster.whole;
  const { code } = await session.execute({ args });
  if (code !== 1) session.fail(code === 0 ? 'lost' : 'error', `${args.join(' ')} ended with ${code} without --yes`);
}

/** `rm` fails if it is repeated after it has taken effect. */
export async function isTaskGone(session: Session, args: readonly string[]): Promise<boolean> {
  return args[0] === 'rm' && !(await session.hasTask(args.at(-1) ?? ''));
}
