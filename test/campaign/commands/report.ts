import { formatTable } from '#terminal/table.ts';
import { DELETIONS, FAULTS, STEPS } from './schedule.ts';

const OUTCOMES = ['ok', 'failed', 'killed'] as const;
type Outcome = (typeof OUTCOMES)[number];

export interface Finding {
  /** ../README.md explains each. */
  readonly kind: 'lost' | 'mixed' | 'not-kept' | 'not-applied' | 'stopped' | 'silent' | 'refused' | 'hung' | 'error';
  /** The step that ran last. */
  readonly command: string;
  readonly detail: string;
}

export interface SequenceReport {
  readonly seed: string;
  readonly findings: readonly Finding[];
  readonly transcript: readonly string[];
  readonly acknowledged: number;
}

/** How often each command ran, and how the commands ended that met each fault. */
export class Tally {
  readonly rows = new Map<string, Record<Outcome, number>>();

  count(name: string, outcome: Outcome): void {
    const row = this.rows.get(name) ?? { ok: 0, failed: 0, killed: 0 };
    row[outcome] += 1;
    this.rows.set(name, row);
  }
}

export interface Report {
  readonly sequences: readonly SequenceReport[];
  readonly tally: Tally;
  readonly peerKills: number;
  readonly seconds: number;
  /** Requests that the campaign's engine could not answer. */
  readonly unsupported: readonly string[];
}

const CHECKS = ['undo', 'replaced data found', 'up-empty', 'bring-back', 'restore-history'];

/** A command must have succeeded at least once, and a fault must have happened. */
export function neverRan({ tally: { rows } }: Report): string[] {
  return [
    ...[...STEPS, ...DELETIONS, ...CHECKS].filter((name) => !rows.get(name)?.ok),
    ...FAULTS.filter((name) => (name === 'kill-command' ? !rows.get(name)?.killed : !rows.has(name))),
  ];
}

export const formatSequence = ({ seed, transcript }: Pick<SequenceReport, 'seed' | 'transcript'>): string =>
  [`seed ${seed}`, ...transcript, ''].join('\n');

export function formatReport(report: Report, needsAll: boolean): string {
  const { sequences, tally, peerKills, seconds, unsupported } = report;
  const rows = [...STEPS, ...DELETIONS, ...CHECKS, ...FAULTS].map((name) => [
    name,
    ...OUTCOMES.map((outcome) => String(tally.rows.get(name)?.[outcome] ?? 0)),
  ]);
  const failed = sequences.filter(({ findings }) => findings.length > 0);
  const writes = sequences.reduce((sum, { acknowledged }) => sum + acknowledged, 0);
  return [
    formatTable([['', 'OK', 'FAILED', 'KILLED'], ...rows]),
    '',
    ...failed.flatMap(({ seed, findings }) =>
      findings.map((one) => `--seed ${seed}: ${one.kind} after ${one.command}: ${one.detail}`),
    ),
    ...unsupported.map((request) => `the campaign's engine lacks ${request}`),
    ...(needsAll && neverRan(report).length > 0
      ? [`never ran, or never succeeded: ${neverRan(report).join(', ')}`]
      : []),
    `${sequences.length - failed.length} of ${sequences.length} sequences held, with ${writes} acknowledged writes and ${peerKills} killed peers, in ${seconds} s`,
  ].join('\n');
}

export const commandsPassed = (report: Report, needsAll: boolean): boolean =>
  report.sequences.every(({ findings }) => findings.length === 0) &&
  report.unsupported.length === 0 &&
  !(needsAll && neverRan(report).length > 0);
