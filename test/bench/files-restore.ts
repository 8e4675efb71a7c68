import { join } from 'node:path';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { TwoMachines } from '#test/fixtures/two-machines.ts';
import {
  checksumScript,
  compareSizes,
  LONG_MS,
  measureStep,
  PEER_HOSTS,
  photoPath,
  type SizeCosts,
  type StepCost,
  type StepSite,
  taskOrgCommand,
  writePhotos,
} from './library-steps.ts';
import type { PartReport } from './replication-cluster.ts';
import { type BenchContext, onHosts } from './rig.ts';

const SIZE_BYTES = 2e9;

/** Puts one file back into a replicated volume, at two sizes of that volume. */
export async function measureFileRestore(context: BenchContext): Promise<PartReport> {
  const sizeBytes = context.sizeBytes ?? SIZE_BYTES * context.scale;
  const measure = async (bytes: number): Promise<SizeCosts> => ({
    sizeBytes: bytes,
    costs: await onHosts(context, PEER_HOSTS.length, false, (lab) => measureSize(context, lab, bytes)),
  });
  return {
    setting: ['a process on three hosts flushes a write every 50 ms to a replicated volume with files of 200 kB'],
    ...compareSizes(await measure(sizeBytes / 10), await measure(sizeBytes)),
  };
}

async function measureSize({ trials, log }: BenchContext, lab: HostLab, sizeBytes: number): Promise<StepCost[]> {
  const counter = new TwoMachines(lab);
  const taskOrg = (...args: string[]) => lab.run(1, taskOrgCommand(lab, args), { timeoutMs: LONG_MS });
  const inTask = (script: string) => taskOrg('exec', 'counter', 'sh', '-ec', `cd data; ${script}`);
  try {
    await counter.form(PEER_HOSTS.length);
    await counter.untilInSync();
    const source = join(counter.dir, 'photos');
    const checksum = writePhotos(source, sizeBytes);
    await inTask(`cp -r ${source}/. .; sync -f .`);
    await taskOrg('backup', 'now', 'counter');
    const answers = () => counter.lines().flatMap(({ kind, at }) => (kind === 'ack' ? at : []));
    const site: StepSite = { lab, fleet: counter.fleet, volumes: 1, answers, log };
    const costs: StepCost[] = [];
    for (let trial = 0; trial < trials; trial++) {
      const path = photoPath(costs.length % 5);
      await inTask(`rm ${path}`);
      costs.push(await measureStep(site, 'restore', () => taskOrg('restore', '-y', `counter:/data/${path}`)));
      if ((await inTask(`${checksumScript('photo')}; sync -f .`)) !== checksum)
        throw new Error('after the restore, the files differ from what was written');
      // This throws if an acknowledged write is missing.
      await counter.counts();
    }
    return costs;
  } finally {
    // The peers and the counter write to its directory.
    await lab.down();
    counter.close();
  }
}
