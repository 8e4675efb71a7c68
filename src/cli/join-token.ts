import { existsSync, readFileSync } from 'node:fs';
import { expandHome } from '#adapters/host/text-file.ts';
import { decodeText } from '#model/plain-text.ts';

// A join token lets a machine in. What stands on a command line every user of the machine can read (ps), for as long as the
// process lives; so the peer's program takes the token off its own and hands it to the agent in the environment, which only
// the same user can read.

export interface TakenToken {
  /** Without the token's flags. */
  readonly argv: readonly string[];
  /** Undefined: none was given. */
  readonly token?: string;
  /** It stood in the arguments themselves. */
  readonly exposed: boolean;
}

/** Longer ones are no tokens. */
const MOST_BYTES = 64 * 1024;

/** `--join TOKEN`, `--join -` (standard input) or `--join-file FILE`. Throws Error with a message for people. */
export function takeJoinToken(argv: readonly string[], read: (from: string | 0) => string = readSmall): TakenToken {
  const rest: string[] = [];
  let taken: { token: string; exposed: boolean } | undefined;
  for (let i = 0; i < argv.length; i++) {
    const [name = '', inline] = (argv[i] ?? '').split(/=(.*)/s);
    const value = inline ?? argv[i + 1];
    // Without a value it is the agent that complains, of that and of whatever else is wrong.
    if ((name !== '--join' && name !== '--join-file') || value === undefined || value === '') {
      rest.push(argv[i] ?? '');
      continue;
    }
    if (inline === undefined) i++;
    if (taken !== undefined) throw new Error('more than one join token is given: use one of --join and --join-file');
    if (name === '--join' && value !== '-') taken = { token: value, exposed: true };
    else taken = { token: readToken(name === '--join' ? 0 : value, read), exposed: false };
  }
  return taken === undefined ? { argv: rest, exposed: false } : { argv: rest, ...taken };
}

function readToken(from: string | 0, read: (from: string | 0) => string): string {
  if (String(from).startsWith('torg1_') && !existsSync(String(from)))
    throw new Error('--join-file takes a file; give the token itself with --join');
  const where = from === 0 ? 'standard input (--join -)' : `the file ${from} (--join-file)`;
  let text: string;
  try {
    text = read(from).trim();
  } catch (cause) {
    throw new Error(`cannot read the join token from ${where}: ${(cause as Error).message}`, { cause });
  }
  if (text === '')
    throw new Error(`no join token came from ${where}\n  hint: task-org token, on a machine of the cluster`);
  return text;
}

function readSmall(from: string | 0): string {
  const bytes = readFileSync(from === 0 ? from : expandHome(from));
  if (bytes.length > MOST_BYTES) throw new Error(`${bytes.length} bytes are too long for a join token`);
  return decodeText(bytes);
}
