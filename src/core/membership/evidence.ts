import type { Context, Member } from './context.ts';
import type { SuspicionResult } from './suspicion.ts';

// Builds the text that shows a user why the failure detector considers a member silent or dead.

const count = (n: number, one: string, many: string): string => `${n} ${n === 1 ? one : many}`;

/** The results of this peer's own probes. */
export function ownEvidence(ctx: Context, member: Member): string[] {
  const words: string[] = [];
  const { lastHeardAt, hint } = member.view;
  words.push(lastHeardAt === undefined ? 'never heard' : `no answer for ${Math.round(ctx.now - lastHeardAt)} ms`);
  if (hint === 'closed') words.push('connection closed');
  if (hint === 'refused') words.push('port refused');
  const check = member.check;
  if (check?.boot === 'silent' && member.bootTest !== undefined) words.push('supervisor cannot be probed from here');
  else if (check?.boot === 'silent')
    words.push(`supervisor silent after ${count(ctx.config.bootProbeAttempts, 'probe', 'probes')}`);
  if (check?.boot === 'answered') words.push('supervisor answers');
  if (check !== undefined && check.asked.length > 0) {
    const found = check.foundNothing.size > 0 ? `, not reached by ${[...check.foundNothing].join(', ')}` : '';
    words.push(`asked ${check.asked.join(', ')} to reach it${found}`);
  }
  return words;
}

export function agreement(verdict: SuspicionResult): string {
  const { agree, couldAccuse } = verdict;
  if (couldAccuse === 1) return `${agree.join(', ')} had no other peer to ask`;
  return `${agree.length} of ${count(couldAccuse, 'peer', 'peers')} agree: ${agree.join(', ')}`;
}
