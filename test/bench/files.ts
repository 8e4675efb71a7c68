import { readProcStat } from '#adapters/process/proc-fs.ts';
import { TaskOrgClient } from '#entry/index.ts';
import type { Entries } from '#features/data/backup-files/schemas.ts';
import { measureFileRestore } from './files-restore.ts';
import type { PartReport } from './replication-cluster.ts';
import type { BenchReport } from './report.ts';
import type { BenchContext } from './rig.ts';

const FILES = 100_000;
const PARTS = { list: measureListing, restore: measureFileRestore };
export const FILES_PARTS = Object.keys(PARTS);

export async function benchFiles(context: BenchContext): Promise<BenchReport> {
  const reports: PartReport[] = [];
  for (const [name, measure] of Object.entries(PARTS))
    if (context.parts?.includes(name) ?? true) reports.push(await measure(context));
  return {
    name: 'files',
    setting: reports.flatMap(({ setting }) => setting),
    series: reports.flatMap(({ series }) => series),
    comparisons: reports.flatMap(({ comparisons }) => comparisons),
  };
}

/** One large folder, read through a peer that holds none of its backups, beside `ls -l` in the task itself. */
async function measureListing({ trials }: BenchContext): Promise<PartReport> {
  const { sleeper, TestCluster } = await import('#test/fixtures/cluster.ts');
  const { PATIENT } = await import('#test/fixtures/environment.ts');
  const cluster = new TestCluster(PATIENT);
  const client = new TaskOrgClient({ dataDir: cluster.dataDir(1) });
  const times = new Map<string, number[]>();
  const memory: number[] = [];
  async function timed<T>(metric: string, work: () => Promise<T>): Promise<T> {
    const from = performance.now();
    const result = await work();
    times.set(metric, [...(times.get(metric) ?? []), performance.now() - from]);
    return result;
  }
  async function inTask(script: string): Promise<void> {
    await cluster.untilRunning(1, 'album');
    if ((await client.tasks.exec('album', ['sh', '-ec', `cd data; ${script}`])).exitCode !== 0)
      throw new Error(`${script} failed`);
  }
  async function taskOrg(line: string): Promise<string> {
    const { code, stdout, stderr } = await cluster.cli(1, line.split(' '));
    if (code !== 0) throw new Error(`${line}: ${stderr}`);
    return stdout;
  }
  try {
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'bench' });
    const options = { volumes: ['photos:/data'], backup: { every: '1h', copies: 1 } };
    await client.tasks.submit(sleeper('album', { ...options, constraints: ['node.name==node1'] }));
    await inTask(`for n in $(seq -w ${FILES}); do echo $n >photo-$n; done`);
    await taskOrg('backup now album');
    const reader = (await taskOrg('backup ls album')).includes('node2') ? 3 : 2;
    const resident = (): number => (Number(readProcStat(cluster.agentPid(reader))?.rssPages) * 4096) / 1e6;
    const list = (query: string) =>
      cluster.call<Entries>(reader, 'GET', `/v1/volumes/album/entries?path=/data${query}`);
    async function listAll(): Promise<void> {
      let [count, next]: [number, string | undefined] = [0, undefined];
      do {
        const page: Entries = await list(`&limit=1000${next ? `&after=${next}` : ''}`);
        [count, next] = [count + page.items.length, page.next];
      } while (next);
      if (count !== FILES) throw new Error(`${count} of ${FILES} files were listed`);
    }
    const idle = resident();
    await timed('first page, with the start of the thread', () => list(''));
    for (let trial = 0; trial < trials; trial++) {
      await timed('a later page', () => list(`&after=volume/photos/photo-0${trial + 1}`));
      await timed('a search of all names', () => list('&search=099999'));
      await timed('all entries', listAll);
      await timed('ls -l', () => inTask('ls -l >/dev/null'));
      memory.push(resident() - idle);
    }
    await inTask('rm photo-050000');
    await timed('put one file back, until the task reads it', async () => {
      await taskOrg('restore album:/data/photo-050000 --yes');
      await inTask('grep 050000 photo-050000');
    });
  } finally {
    await cluster.dispose();
  }
  return {
    setting: [`three peers on loopback, and a folder of ${FILES} small files`],
    series: [
      ...[...times].map(([metric, samples]) => ({
        subject: metric === 'ls -l' ? 'coreutils' : 'task-org',
        metric,
        unit: 'ms' as const,
        samples,
      })),
      { subject: 'task-org', metric: "growth of the agent's resident memory", unit: 'MB', samples: memory },
    ],
    comparisons: [],
  };
}
