import type { ApiClient } from '#client/api-client.ts';
import { isRoot } from '#client/local-peer.ts';
import { pollUntil } from '#driver/retry.ts';
import { NO_MASTER_CODES, TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { note } from '#terminal/output.ts';
import { retryRequest } from '#terminal/retry-request.ts';
import { Journal } from '../moves/journal.ts';
import { type SettleContext, settle } from '../moves/settle.ts';
import type { LocalPeer } from '../schemas.ts';

// What `adopt` and `eject` both need before they change anything.

/** The peer may be completing the move of a command that has just died. */
const LOCK_WAIT_MS = 15_000;
const UNAVAILABLE_MS = 60_000;
const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;

export const say = (text: string): void => note(escapeLine(text));

/** Throws unless the command runs as root on its peer's machine. */
export async function requireLocalPeer(client: ApiClient, verb: 'adopt' | 'eject'): Promise<LocalPeer> {
  if (!client.isLocal)
    throw new TaskOrgError('invalid_input', `${verb} works on this machine's files, so it needs this machine's peer`, {
      hint: 'run it on a member, without --host or a context',
    });
  if (!isRoot())
    throw new TaskOrgError('refused', `${verb} needs root, to keep the owners of files`, {
      hint: `sudo task-org ${verb}`,
    });
  return await client.get<LocalPeer>('/v1/moves/peer');
}

/**
 * Runs `work` while no other command moves the stack here. If the command dies, the peer settles what the journal holds. The first
 * Ctrl-C aborts `interrupted`, and the second ends the command. The end of `work` aborts it too, which frees what `work` has left open.
 */
export async function withJournal<T>(
  client: ApiClient,
  { dataDir }: LocalPeer,
  stack: string,
  work: (ctx: SettleContext, interrupted: AbortSignal) => Promise<T>,
): Promise<T> {
  const journal = await pollUntil(() => Journal.lock(dataDir, stack), { everyMs: 200, timeoutMs: LOCK_WAIT_MS });
  if (journal === undefined)
    throw new TaskOrgError('busy', `another adopt or eject of ${stack} has not ended`, {
      hint: 'wait for it, and try again',
    });
  const interruption = new AbortController();
  const interrupt = (): void => {
    interruption.abort(new TaskOrgError('aborted', 'interrupted'));
    say('interrupted; ending this step safely. After another Ctrl-C the peer does that');
  };
  try {
    const ctx = { client, journal, say };
    await client.json('POST', '/v1/moves/watch');
    await settle(ctx);
    for (const signal of SIGNALS) process.once(signal, interrupt);
    return await work(ctx, interruption.signal);
  } finally {
    for (const signal of SIGNALS) process.off(signal, interrupt);
    interruption.abort(new TaskOrgError('aborted', 'the move has ended'));
    journal.release();
  }
}

/** Repeats a request while the peer restarts, or has no master. A failed attempt may have been applied. */
export const whileUnavailable = <T>(request: () => Promise<T>): Promise<T> =>
  retryRequest(request, [...NO_MASTER_CODES, 'unreachable', 'timeout', 'busy'], UNAVAILABLE_MS);
