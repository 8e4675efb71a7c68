import type { ClusterView } from './schemas.ts';

type Status = Pick<ClusterView, 'quorum' | 'voters' | 'master' | 'voting' | 'peers' | 'tieBreaker'>;

/** The verdict and the numbers behind it. Where the numbers alone would suggest another verdict, it says why. */
export function quorumText({ quorum, voters, master, voting }: Omit<Status, 'peers'>): string {
  if (voters.length === 0) return 'unknown: this peer has not yet received the list of voters';
  const count = `${quorum.alive} of ${voters.length} voters in reach, ${quorum.needed} needed (${voters.join(', ')})`;
  if (quorum.ok) return `yes: ${count}`;
  if (quorum.alive < quorum.needed) return `NO: ${count}`;
  if (voting.outgoing !== null && !voting.hasMajority)
    return `NO: the voters are changing, and too few of the previous ones are in reach (${voting.outgoing.join(', ')})`;
  if (master === null && voting.cutOff !== undefined)
    return `NO: this machine follows no master and has no connection to ${voting.cutOff.join(', ')}, which others reach; see task-org network status`;
  const state = master === null ? 'no master is elected yet' : 'the master is not confirmed';
  return `not yet: ${count}, but ${state}; if this lasts, compare task-org cluster status on the other machines`;
}

/** `a, b | c` */
export const groupsText = (groups: readonly (readonly string[])[]): string =>
  groups.map((group) => group.join(', ')).join(' | ');

/** What an operator should know about the voters; usually nothing. */
export function voterNotes({ voters, voting, peers, master, tieBreaker }: Status): string[] {
  const notes: string[] = [];
  if (voting.outgoing !== null) notes.push(`changing from ${voting.outgoing.join(', ')} to ${voters.join(', ')}`);
  for (const name of voting.catchingUp)
    notes.push(`${name} is not counted until it has caught up: its log was lost or rolled back`);
  for (const name of voting.cutOff ?? [])
    notes.push(
      `${name} is not counted: ${master === null ? 'this machine has no connection to it' : 'it receives no records from the master'}`,
    );
  if (voters.length === 1 && peers.length >= 3)
    notes.push(`only ${voters[0]} votes: if it fails, exclusive tasks wait for it`);
  if (tieBreaker !== undefined) notes.push(tieBreaker.message);
  if (voting.shrink) notes.push('may shrink to one (task-org cluster configure --shrink-voters off)');
  return notes;
}
