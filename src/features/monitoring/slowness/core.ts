import type { Slowness } from '#model/slowness.ts';
import { backupPauses, freezes } from './core/interruptions.ts';
import { lackOfCpu, lackOfMemory } from './core/shortages.ts';
import type { Situation } from './core/situation.ts';
import { resyncs, slowFlushes } from './core/volume.ts';

function unmeasured({ readings, owner, machine: { name } }: Situation): string[] {
  if (readings === undefined) return [`anything on ${name}, which does not answer`];
  const { starvation, volume } = readings;
  const gaps = owner.isReplicated && volume === undefined ? [`its volume, for which ${name} has no figures now`] : [];
  if (starvation === undefined) return [...gaps, `CPU and memory, because ${name} cannot read its cgroup`];
  const missing = [
    ...(starvation.cpuWait === undefined ? ['a CPU'] : []),
    ...((starvation.memoryWaitPercent ?? starvation.sample?.refaults) === undefined ? ['memory'] : []),
  ];
  if (missing.length === 0) return gaps;
  return [...gaps, `waits for ${missing.join(' or ')}, because the kernel of ${name} has no pressure figures (psi=1)`];
}

/** What slows one replica, and which causes could not be checked. */
export function judge(situation: Situation): Slowness {
  const { volume, pauses, starvation } = situation.readings ?? {};
  const flushes = volume ? slowFlushes(situation, volume) : [];
  const slow = situation.others.find(({ name }) => flushes.some(({ node }) => node === name));
  // No other finding sends the task to the machine that delays its flushes.
  const rest: Situation = { ...situation, mayMoveTo: (node) => node !== slow?.id && situation.mayMoveTo(node) };
  const causes = [
    ...flushes,
    ...(volume ? resyncs(rest, volume) : []),
    ...(pauses ? backupPauses(rest, pauses) : []),
    ...freezes(rest),
    ...(starvation ? [...lackOfCpu(rest, starvation), ...lackOfMemory(rest, starvation)] : []),
  ];
  return {
    findings: causes.map((cause) => ({ ...cause, slot: situation.slot })),
    unmeasured: unmeasured(situation).map((explanation) => ({ explanation })),
  };
}
