import { seconds, some } from '../replication/report.ts';
import type { Problem } from './oracle.ts';
import { DIMENSIONS, type Round } from './schedule.ts';

export interface RoundResult extends Round {
  readonly elapsedMs: number;
  /** Readings and writes that failed between the cut of the good copy's machine, or the loss of the mount, and the recovery. */
  readonly allowedErrors: number;
  readonly notes: readonly string[];
}

export interface DamageReport {
  readonly seed: string;
  readonly elapsedMs: number;
  /** Those that passed. */
  readonly rounds: readonly RoundResult[];
  readonly acknowledged: number;
  readonly readings: number;
  readonly problems: readonly Problem[];
  /** Why it ended early, with the round's details. */
  readonly failure: string | undefined;
  /** Mounts, loop devices and processes that outlived the lab. */
  readonly leftovers: readonly string[];
  /** The directory with the peers' logs, after a failure. */
  readonly evidence?: string;
}

export const damagePassed = ({ failure, problems, leftovers }: DamageReport): boolean =>
  failure === undefined && problems.length === 0 && leftovers.length === 0;

export const describeRound = (round: Round): string =>
  DIMENSIONS.flatMap((name) => (round[name] === undefined ? [] : [`${name}=${round[name]}`])).join(',');

export function formatDamage(report: DamageReport, replay: string): string {
  const { rounds, problems, leftovers, evidence } = report;
  const counts = DIMENSIONS.map((name) => {
    const groups = Map.groupBy(rounds.flatMap((round) => round[name] ?? []).sort(), (value) => value);
    return `${name.padEnd(8)}${[...groups].map(([value, { length }]) => `${value} ${length}`).join(', ')}`;
  });
  const count = (kind: Problem['kind']): number => problems.filter((problem) => problem.kind === kind).length;
  const allowed = rounds.map(({ allowedErrors }) => allowedErrors).filter((errors) => errors > 0);
  return [
    `${rounds.length} rounds passed in ${seconds(report.elapsedMs)}; seed ${report.seed}`,
    ...counts,
    `${report.acknowledged} writes acknowledged, ${count('lost')} lost; ${report.readings} readings, ${count('wrong')} wrong blocks`,
    `${allowed.reduce((a, b) => a + b, 0)} I/O errors in ${allowed.length} rounds with the good copy's machine off or the mount lost, ${count('io-error')} otherwise`,
    ...some(problems.map(({ kind, text }) => `${kind}: ${text}`)),
    `${leftovers.length} mounts, loop devices or processes were left`,
    ...some(leftovers),
    `replay: ${replay}`,
    ...(evidence === undefined ? [] : [`the peers' logs and the client's record are in ${evidence}`]),
    damagePassed(report) ? 'passed' : `FAILED: ${report.failure ?? 'see above'}`,
  ].join('\n');
}
