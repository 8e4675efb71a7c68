import { durationMs, type ExpectationDocument } from './schema.ts';
import type { FaultAction, FaultReport, NodeStatus, ScenarioStage } from './types.ts';
import type { DoneFault, Finding, TimesMode } from './verdict.ts';

// Expectations about what the cluster reports of its machines. Unlike the others, they rest on the peers' answers.

/** Faults that break a machine while its peer runs. Load alone does not. */
const BREAKING: ReadonlySet<FaultAction> = new Set([
  'tunnel-block',
  'firewall-reload',
  'sysctl',
  'disk-fill',
  'disk-read-only',
]);
/** Peers are asked in turn, and learn of a change at different times. */
const GONE_AFTER_MS = 3_000;
const CLEAR_TIMEOUT_MS = 120_000;

export const needsFaultReports = (expected: ExpectationDocument): boolean =>
  expected.machinesFaulty !== undefined || expected.faultReportedWithinMs !== undefined || !!expected.faultsCleared;

/** Turns periodic answers into the periods during which each fault was reported. */
export class FaultReportLog {
  readonly reports: { -readonly [K in keyof FaultReport]: FaultReport[K] }[] = [];
  readonly #open = new Map<string, (typeof this.reports)[number]>();

  /** Returns what changed, for the timeline. */
  record(nodes: readonly NodeStatus[], atMs: number): string[] {
    const changes: string[] = [];
    for (const { node, faults = [] } of nodes)
      for (const kind of faults) {
        const known = this.#open.get(`${node} ${kind}`);
        if (known) {
          known.toMs = atMs;
          continue;
        }
        const report = { node, kind, fromMs: atMs, toMs: atMs };
        this.#open.set(`${node} ${kind}`, report);
        this.reports.push(report);
        changes.push(`node${node} is reported faulty: ${kind}`);
      }
    for (const [key, { node, kind, toMs }] of this.#open) {
      if (atMs - toMs < GONE_AFTER_MS) continue;
      this.#open.delete(key);
      changes.push(`node${node} is no longer reported faulty: ${kind}`);
    }
    return changes;
  }
}

/** For each machine that a fault broke, the time until it was reported; Infinity if it was not. */
function reportDelays(faults: readonly DoneFault[], reports: readonly FaultReport[]): number[] {
  return faults
    .filter((fault) => BREAKING.has(fault.do))
    .flatMap(({ nodes, atMs }) =>
      nodes.map((node) => {
        const report = reports.find((one) => one.node === node && one.toMs >= atMs);
        return report ? Math.max(0, report.fromMs - atMs) : Number.POSITIVE_INFINITY;
      }),
    );
}

/** Waits until the expected reports have come and gone, or are overdue. Throws if no peer answers. */
export async function judgeFaultReports(
  expected: ExpectationDocument,
  stage: ScenarioStage,
  faults: readonly DoneFault[],
  times: TimesMode,
): Promise<Finding[]> {
  const reports = (): readonly FaultReport[] => stage.faultReports?.() ?? [];
  const faultyNow = async (): Promise<string[]> =>
    (await stage.nodes()).flatMap(({ node, faults: kinds = [] }) => kinds.map((kind) => `node${node} (${kind})`));
  const findings: Finding[] = [];
  const listed = (names: readonly string[]): string => names.join(', ') || 'none';
  if (expected.faultReportedWithinMs !== undefined) {
    const limitMs = durationMs(expected.faultReportedWithinMs);
    await stage.settle(() => reportDelays(faults, reports()).every(Number.isFinite), limitMs);
    const slowestMs = Math.max(...reportDelays(faults, reports()));
    const wasReported = Number.isFinite(slowestMs);
    findings.push({
      what: 'fault reported',
      expected: `<= ${limitMs} ms`,
      happened: wasReported ? `${Math.round(slowestMs)} ms` : slowestMs > 0 ? 'never' : 'no machine was broken',
      held: wasReported && slowestMs <= limitMs,
      shownOnly: times === 'shown' && wasReported,
    });
  }
  if (expected.faultsCleared) await stage.settle(async () => (await faultyNow()).length === 0, CLEAR_TIMEOUT_MS);
  const left = await faultyNow();
  if (expected.faultsCleared)
    findings.push({ what: 'faults at the end', expected: 'none', happened: listed(left), held: left.length === 0 });
  if (expected.machinesFaulty !== undefined)
    findings.push({
      what: 'machines ever reported faulty',
      expected: `<= ${expected.machinesFaulty}`,
      happened: listed([...new Set(reports().map(({ node, kind }) => `node${node} (${kind})`))]),
      held: new Set(reports().map(({ node }) => node)).size <= expected.machinesFaulty,
    });
  return findings;
}
