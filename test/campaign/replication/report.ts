import type { Overlap } from '../overlap.ts';
import type { Problem } from '../power-cuts/oracle.ts';
import { countsOf, KINDS, type Round } from './schedule.ts';

export interface RoundResult extends Round {
  readonly elapsedMs: number;
  /** The longest time that any task's client went without an acknowledgement, including the time that hosts were kept off. */
  readonly stallMs: number;
  /** Tasks that run on another host afterwards. */
  readonly moved: number;
}

export interface TaskResult {
  readonly task: string;
  readonly acknowledged: number;
  readonly lost: number;
  readonly checks: number;
  readonly problems: readonly Problem[];
}

export interface ReplicationReport {
  readonly seed: string;
  readonly elapsedMs: number;
  /** Those that were completed. */
  readonly rounds: readonly RoundResult[];
  readonly tasks: readonly TaskResult[];
  /** Containers that the witness saw running. */
  readonly instances: number;
  readonly overlaps: readonly Overlap[];
  readonly ioErrors: readonly string[];
  readonly imagesChecked: number;
  /** Mounts, loop devices and processes that outlived the lab. */
  readonly leftovers: readonly string[];
  /** Why it ended early. */
  readonly failure: string | undefined;
}

const SHOWN = 5;

export const replicationPassed = (report: ReplicationReport): boolean =>
  report.failure === undefined &&
  report.tasks.every(({ lost, problems }) => lost === 0 && problems.length === 0) &&
  [report.overlaps, report.ioErrors, report.leftovers].every(({ length }) => length === 0);

export const seconds = (ms: number): string => `${(ms / 1000).toFixed(1)} s`;
export const some = (lines: readonly string[]): string[] => lines.slice(0, SHOWN).map((line) => `  ${line}`);

export function formatReplication(report: ReplicationReport): string {
  const { rounds, overlaps, ioErrors, leftovers, failure } = report;
  const { cuts, partitions, kills } = countsOf(rounds);
  const kinds = KINDS.flatMap((kind) => {
    const stalls = rounds.filter((round) => round.kind === kind).map(({ stallMs }) => stallMs);
    if (stalls.length === 0) return [];
    return [`${kind.padEnd(20)}${String(stalls.length).padStart(6)}${seconds(Math.max(...stalls)).padStart(15)}`];
  });
  return [
    `${cuts} power cuts, ${partitions} partitions and ${kills} kills in ${seconds(report.elapsedMs)}; seed ${report.seed}`,
    'fault               rounds  longest stall',
    ...kinds,
    ...report.tasks.flatMap(({ task, acknowledged, lost, checks, problems }) => [
      `${task}: ${acknowledged} writes acknowledged, ${lost} lost; ${checks} checks, ${problems.length} problems`,
      ...some(problems.map(({ kind, text }) => `${kind}: ${text}`)),
    ]),
    `${overlaps.length} overlaps among ${report.instances} instances`,
    ...some(overlaps.map(({ task, a, b, fromMs, toMs }) => `${task}: ${a} and ${b} for ${toMs - fromMs} ms`)),
    `${ioErrors.length} I/O errors`,
    ...some(ioErrors),
    `${report.imagesChecked} images were clean and equal to their other copy`,
    `${leftovers.length} mounts, loop devices or processes were left`,
    ...some(leftovers),
    replicationPassed(report) ? 'passed' : `FAILED${failure === undefined ? '' : `: ${failure}`}`,
  ].join('\n');
}
