import { ExampleApp } from '#test/fixtures/example-app.ts';
import { loadExampleImages } from '#test/fixtures/example-images.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, compare, limit, type Series } from './report.ts';
import { type BenchContext, onHosts, repeat } from './rig.ts';

const UP = 'up to healthy';
const UNCHANGED = 'unchanged up';
const POWER_CUT = 'power cut to first good request';

async function timed(work: () => Promise<unknown>): Promise<number> {
  const start = performance.now();
  await work();
  return performance.now() - start;
}

/** With `--hosts 1`, the power cuts are left out. */
export async function benchCompose(context: BenchContext): Promise<BenchReport> {
  const series = await onOneHost(context);
  if (context.sides.has('ours') && context.hosts !== 1)
    series.push({ subject: 'task-org', metric: POWER_CUT, unit: 'ms', samples: await powerCuts(context) });
  const find = (metric: string, subject = 'task-org') =>
    series.find((one) => one.subject === subject && one.metric === metric);
  const within = (metric: string, allowedMs: number) => {
    const ours = find(metric);
    return ours && limit(`${metric}, median`, ours.samples, allowedMs);
  };
  return {
    name: 'compose',
    setting: [
      'examples/uploads with its images in place and replicated volumes',
      'up: one host, empty volumes',
      "power cut: the database's host, of three",
    ],
    series,
    comparisons: [
      compare(UP, find(UP), find(UP, 'docker-compose'), 'smaller', 1 / 1.5),
      within(UNCHANGED, 1000),
      within(POWER_CUT, 7000),
    ].filter((one) => one !== undefined),
  };
}

const onOneHost = (context: BenchContext): Promise<Series[]> =>
  onHosts(context, 1, true, async (lab, all) => {
    const [app, cluster] = [new ExampleApp(lab), new OurCluster(lab, all)];
    cluster.fleet.hasDefaults = true;
    const series: Series[] = [];
    const measure = async (
      subject: string,
      trials: number,
      compose: (...args: string[]) => Promise<string>,
    ): Promise<void> => {
      const unchanged: number[] = [];
      const samples = await repeat(context, subject, trials, async () => {
        const upMs = await timed(() => compose('up', '--wait').then(() => app.answers(1)));
        unchanged.push(await timed(() => compose('up', '-d')));
        await compose('down', '-v');
        return upMs;
      });
      series.push(
        { subject, metric: UP, unit: 'ms', samples },
        { subject, metric: UNCHANGED, unit: 'ms', samples: unchanged },
      );
    };
    try {
      await loadExampleImages(lab, 1);
      await app.taskOrg(1, 'compose', 'build');
      if (context.sides.has('reference'))
        await measure('docker-compose', context.referenceTrials, (...args) => app.dockerCompose(1, ...args));
      if (context.sides.has('ours')) {
        await cluster.form();
        await measure('task-org', context.trials, (...args) => app.taskOrg(1, 'compose', ...args));
      }
      return series;
    } finally {
      cluster.close();
    }
  });

const powerCuts = (context: BenchContext): Promise<readonly number[]> =>
  onHosts(context, 3, true, async (lab, all) => {
    const [app, cluster] = [new ExampleApp(lab), new OurCluster(lab, all)];
    cluster.fleet.hasDefaults = true;
    try {
      await loadExampleImages(lab, 1);
      await cluster.form();
      await app.taskOrg(1, 'compose', 'up', '--wait');
      for (const { image } of await app.tasks(1))
        if (image) await app.taskOrg(1, 'image', 'push', image, 'node2', 'node3');
      return await repeat(context, POWER_CUT, context.trials, async (round) => {
        await app.upload(1, `round-${round}`);
        await app.untilProtected(1);
        const victim = Number(
          (await app.tasks(1)).find(({ name }) => name === 'uploads-db')?.node.slice('node'.length),
        );
        const entry = (victim % 3) + 1;
        cluster.fleet.setReachable([victim], false);
        const cutAt = await lab.kill(victim);
        await app.answers(entry);
        const outageMs = Date.now() - cutAt;
        await app.hasUpload(entry, `round-${round}`);
        await cluster.restore(victim);
        return outageMs;
      });
    } finally {
      cluster.close();
    }
  });
