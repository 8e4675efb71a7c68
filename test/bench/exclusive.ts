import { witnessDocument } from '#chaos/scenario/witness.ts';
import { OurCluster } from './ours.ts';
import { notThe } from './recovery.ts';
import { type BenchReport, limit, type Series } from './report.ts';
import { type BenchContext, onHosts, repeat } from './rig.ts';

const HOSTS = 5;
/** A lease of 4 s has to run out first, unless the old replica's machine says that it is dead. */
const CASES = [
  { metric: 'host lost', allowedMs: 6_000, onMaster: false, moved: false },
  { metric: 'host lost that is also master', allowedMs: 7_000, onMaster: true, moved: false },
  { metric: 'moved: its machine proves the old replica dead', allowedMs: 2_000, onMaster: false, moved: true },
] as const;

/**
 * An exclusive task that must go elsewhere: how long until its one replica runs there, as the other hosts' engines tell. There is
 * no reference: Swarm, Nomad and Kubernetes either do not wait for the old replica's end or wait for a human.
 */
export async function benchExclusive(context: BenchContext): Promise<BenchReport> {
  const hosts = context.hosts ?? HOSTS;
  const series = await onHosts(context, hosts, true, async (lab, all): Promise<readonly Series[]> => {
    const cluster = new OurCluster(lab, all);
    const document = (name: string) => witnessDocument({ name, onPartition: 'stop' }, 'docker');
    try {
      await cluster.form();
      const measured: Series[] = [];
      for (const [index, { metric, onMaster, moved }] of CASES.entries()) {
        const samples = await repeat(context, metric, context.trials, async (round) => {
          const master = await cluster.master();
          const victim = onMaster ? master : notThe(all, master, round);
          const task = await cluster.runOn(victim, `x${index}-${round}`, document);
          const elapsedMs = moved ? await cluster.timeMove(victim, task) : await cluster.timeRecovery(victim, task);
          if (!moved) await cluster.restore(victim);
          await cluster.removeTasks();
          return elapsedMs;
        });
        measured.push({ subject: 'task-org', metric, unit: 'ms', samples });
      }
      return measured;
    } finally {
      cluster.close();
    }
  });
  return {
    name: 'exclusive',
    setting: [
      `${hosts} hosts of one machine, one Docker Engine each, image already there; tasks with onPartition: stop`,
      'power cut without a FIN, or an order to move; times until the start event of another engine; the worst has to be within the limit',
    ],
    series,
    comparisons: CASES.map(({ metric, allowedMs }, index) =>
      limit(`${metric}: worst`, series[index]?.samples ?? [], allowedMs, 100),
    ),
  };
}
