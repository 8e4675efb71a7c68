import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { until } from '#chaos/scenario/until.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { memoryOf } from '#test/fixtures/peer-processes.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, limitTotal } from './report.ts';
import { type BenchContext, onHosts } from './rig.ts';

// Real peers with backed-up tasks lose a tenth of their machines, and five peers do the same. See README.md.

const MACHINES = 20;
const REFERENCE_MACHINES = 5;
const TASKS_PER_MACHINE = 2;
const TIMEOUT_MS = 180_000;
/** Longer than the first backups take, and than the longer leases of a busy start last. */
const SETTLE_MS = 90_000;
const IDLE_MS = 20_000;
const AFTERWARDS_MS = 15_000;
/** Each start reports its time, and how many starts its data knows of. */
const SCRIPT = 'echo >>starts; echo "$(date +%s%3N) $(wc -l <starts)" >>"$0"; exec sleep 100000';

async function measure(lab: HostLab, hosts: readonly number[], journal: string) {
  const cluster = new OurCluster(lab, hosts);
  const { fleet } = cluster;
  const starts = () =>
    [...readFileSync(journal, 'utf8').matchAll(/^(\d+) (\d+)$/gm)].map(([, at, nth]) => ({
      at: Number(at),
      nth: Number(nth),
    }));
  const timeOfStart = (count: number) => until(`${count} starts`, TIMEOUT_MS, () => starts()[count - 1]?.at, 100);
  const cpuSeconds = () => hosts.map((host) => lab.cpuSeconds(host).daemons);
  writeFileSync(journal, '');
  try {
    await cluster.form();
    await cluster.lastingMaster();
    const [replicas, submittedAt] = [TASKS_PER_MACHINE * hosts.length, Date.now()];
    const command = ['sh', '-c', SCRIPT, journal];
    await fleet.submit({ name: 'sleeper', runtime: 'process', replicas, backup: '60s', onPartition: 'stop', command });
    const startMs = (await timeOfStart(replicas)) - submittedAt;
    await delay(SETTLE_MS);
    const cpuBefore = cpuSeconds();
    await delay(IDLE_MS);
    const percentOfCore = cpuSeconds().map((seconds, i) => (100_000 * (seconds - (cpuBefore[i] ?? 0))) / IDLE_MS);
    const mib = hosts.map((host) => lab.pids(host).reduce((sum, pid) => sum + memoryOf(pid).pssBytes, 0) / 2 ** 20);

    const learners = (await fleet.nodes()).flatMap(({ node, role }) => (role === 'learner' ? node : []));
    const victims = [await cluster.master(), ...learners].slice(0, Math.ceil(hosts.length / 10));
    const lost = (await fleet.tasks()).flatMap(({ slots }) => slots).filter(({ node }) => victims.includes(node ?? 0));
    if (lost.length === 0) throw new Error('the machines that were to lose power have no task');
    const before = starts().length;
    fleet.setReachable(victims, false);
    const cutAt = await lab.kill(...victims);
    await timeOfStart(before + lost.length);
    await delay(AFTERWARDS_MS);
    const successors = starts().slice(before);
    return {
      ...{ startMs, percentOfCore, mib },
      backMs: successors.map(({ at }) => at - cutAt),
      withoutData: successors.filter(({ nth }) => nth === 1).length,
      repeated: starts().length - replicas - lost.length,
      falseDeaths: (await fleet.nodes()).filter((one) => one.status === 'dead' && !victims.includes(one.node)).length,
    };
  } finally {
    cluster.close();
    rmSync(journal);
  }
}

export async function benchManyMachines(context: BenchContext): Promise<BenchReport> {
  const journal = join(context.dir, `${context.prefix}-starts`);
  const sizes = [...(context.sides.has('reference') ? [REFERENCE_MACHINES] : []), context.hosts ?? MACHINES];
  const runs = [];
  for (const size of sizes) {
    const found = await onHosts(context, size, false, (lab, hosts) => measure(lab, hosts, journal));
    runs.push({ subject: `${size} peers`, ...found });
  }
  return {
    name: 'many-machines',
    setting: [
      `peers without engines, each with ${TASKS_PER_MACHINE} exclusive processes that have backups`,
      'a tenth of the machines lose power at once, the master among them',
    ],
    series: runs.flatMap(({ subject, startMs, backMs, percentOfCore, mib }) => [
      { subject, metric: 'submission -> all tasks run', unit: 'ms', samples: [startMs] },
      { subject, metric: 'power cut -> each task runs again', unit: 'ms', samples: backMs },
      { subject, metric: 'CPU time of an idle peer', unit: '% of a core', samples: percentOfCore },
      { subject, metric: 'memory of an idle peer (PSS)', unit: 'MiB', samples: mib },
    ]),
    comparisons: runs.flatMap(({ subject, backMs, withoutData, repeated, falseDeaths }) => [
      limitTotal(`${subject}: the last task is back, ms`, Math.max(...backMs), 20_000),
      limitTotal(`${subject}: successors without their data`, withoutData, 0),
      limitTotal(`${subject}: repeated starts`, repeated, 0),
      limitTotal(`${subject}: survivors that count as dead`, falseDeaths, 0),
    ]),
  };
}
