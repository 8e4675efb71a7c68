import { mkdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { readJson, writeWhole } from '#adapters/data-dir/data-dir.ts';
import { readText } from '#adapters/host/sysfs.ts';
import { bootId } from '#adapters/process/proc-fs.ts';
import { INCIDENT_LIMITS } from '#core/peer/incident-queue.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type NodeId, wallMs } from '#model/ids.ts';
import type { Incident } from '#model/incidents.ts';
import { isRecord } from '#model/schema-check.ts';
import type { FeatureContext } from '#features/context.ts';

// Others see only that a peer fell silent. Once it is back, it adds to the history of its tasks whether the machine had rebooted.

type Replica = Pick<Incident, 'taskId' | 'slot' | 'generation'>;

const REASONS = {
  rebooted: 'the machine booted again, after a restart, a crash or a power cut',
  'peer-restarted': 'only the peer started again; the machine did not reboot',
} as const;

const assignedTo = (state: ClusterState, node: NodeId): Replica[] =>
  [...(state.assignments.get(node)?.values() ?? [])].flatMap(({ taskId, slot }) => {
    const generation = state.tasks.get(taskId)?.slots[slot]?.generation;
    return generation ? [{ taskId, slot, generation }] : [];
  });

const closedOn = (state: ClusterState, node: NodeId, afterIndex: number): Replica[] =>
  [...state.tasks.values()].flatMap(({ id, decisions }) =>
    decisions.flatMap(({ what, node: on, index, slot, generation }) =>
      what === 'closed' && on === node && index > afterIndex && generation ? [{ taskId: id, slot, generation }] : [],
    ),
  );

/** Call it before the peer hears of the others, while its records are those of its last run. Returns the report, to run later. */
export function reportStart({ driver, dataDir, clock }: FeatureContext): (signal: AbortSignal) => Promise<void> {
  const { peer } = driver;
  const file = join(dataDir, 'run', 'last-start.json');
  const { applied, events } = peer.state();
  const assigned = assignedTo(peer.state(), peer.self);
  const name = peer.state().peers.get(peer.self)?.name;
  const shutdownIndex =
    events.findLast(({ type, subject }) => type === 'peer.shutdown' && subject === name)?.index ?? 0;
  const began = clock.mono();

  async function report(hasRebooted: boolean, lastStartIndex: number, signal: AbortSignal): Promise<void> {
    while (!(await driver.readCurrent()).ok) await sleep(INCIDENT_LIMITS.retryMs, undefined, { signal });
    // A shutdown moves the tasks before the peer stops.
    const moved = closedOn(peer.state(), peer.self, shutdownIndex > lastStartIndex ? shutdownIndex : applied);
    // A restart of the peer leaves the other tasks running, and is no news for them.
    const replicas = new Map([...moved, ...(hasRebooted ? assigned : [])].map((r) => [`${r.taskId}/${r.slot}`, r]));
    const kind = hasRebooted ? 'rebooted' : 'peer-restarted';
    // Read this late, since the clock is often set only after the boot. A repeated report of the same time is refused.
    const bootedAt = Number(/^btime (\d+)$/m.exec(readText('/proc/stat') ?? '')?.[1]) * 1000;
    const at = wallMs(Math.max(0, (hasRebooted && bootedAt) || Math.round(clock.wall() - (clock.mono() - began))));
    for (const replica of [...replicas.values()].slice(0, INCIDENT_LIMITS.queued)) {
      const command = { type: 'slot.incident', by: peer.self, at, kind, reason: REASONS[kind], count: 1 } as const;
      while (!(await driver.propose({ ...command, ...replica })).ok)
        await sleep(INCIDENT_LIMITS.retryMs, undefined, { signal });
      await sleep(INCIDENT_LIMITS.spacingMs, undefined, { signal });
    }
  }

  return async (signal) => {
    const boot = bootId();
    if (boot === '') return;
    const last = await readJson(file);
    if (isRecord(last)) await report(last.bootId !== boot, Number(last.index), signal);
    await mkdir(dirname(file), { recursive: true, mode: 0o700 });
    await writeWhole(file, Buffer.from(JSON.stringify({ bootId: boot, index: applied })));
  };
}
