import {
  busyboxTask,
  type PartReport,
  PLAIN,
  REPLICATED,
  type ReplicationCluster,
  seriesOf,
  wholeBlocks,
} from './replication-cluster.ts';
import { atLeast, compare, type Comparison } from './report.ts';
import { inTurn } from './rig.ts';

const FILE = '/data/file';
const FILE_MB = 1_000;
const READ_MB = 5_000;
/** The target for reads is within the noise of a few samples. */
const READS_PER_TRIAL = 3;
const TARGET = { writeMBps: 200, readShare: 0.95 };
const WRITES = 'bulk writes';
const READS = 'cached reads';

export async function measureFiles(cluster: ReplicationCluster): Promise<PartReport> {
  const { context } = cluster;
  const fileMB = wholeBlocks(FILE_MB * context.scale);
  const passes = Math.ceil(READ_MB / Math.min(fileMB, FILE_MB));
  const [hasOurs, hasReference] = [context.sides.has('ours'), context.sides.has('reference')];
  const host = hasOurs ? await cluster.runReplicated(busyboxTask('files')) : cluster.workers[0];
  if (hasReference) await cluster.runPlain(busyboxTask('plain-files'), host);

  const measure = async (metric: string, perTrial: number, rate: (task: string) => Promise<number>) => {
    context.log(metric);
    const samples = await inTurn(context, [
      {
        subject: REPLICATED,
        trials: hasOurs ? context.trials * perTrial : 0,
        trial: () => cluster.whileInSync('files', () => rate('files')),
      },
      {
        subject: PLAIN,
        trials: hasReference ? context.referenceTrials * perTrial : 0,
        trial: () => rate('plain-files'),
      },
    ]);
    return seriesOf(metric, 'MB/s', samples);
  };
  const writes = await measure(WRITES, 1, async (task) => {
    await cluster.timeInside(host, task, `rm -f ${FILE}; dd if=/dev/null of=${FILE} conv=fsync`);
    return fileMB / (await cluster.write(host, task, FILE, fileMB));
  });
  const reads = await measure(READS, READS_PER_TRIAL, async (task) => {
    const read = `dd if=${FILE} of=/dev/null bs=1M`;
    await cluster.timeInside(host, task, read);
    return (fileMB * passes) / (await cluster.timeInside(host, task, `for _ in $(seq ${passes}); do ${read}; done`));
  });
  return {
    setting: [`files: ${fileMB} MB of random data with one fsync at the end; then read ${passes} times from the cache`],
    series: [...writes.values(), ...reads.values()],
    comparisons: [
      againstWriteTarget(writes.get(REPLICATED)?.samples ?? []),
      compare(`${WRITES}: ${PLAIN}`, writes.get(REPLICATED), writes.get(PLAIN), 'larger'),
      compare(`${READS}: ${PLAIN}`, reads.get(REPLICATED), reads.get(PLAIN), 'larger', TARGET.readShare),
    ].filter((one) => one !== undefined),
  };
}

function againstWriteTarget(samples: readonly number[]): Comparison | undefined {
  return samples.length === 0 ? undefined : atLeast(`${WRITES}, MB/s: at least`, samples, TARGET.writeMBps);
}
