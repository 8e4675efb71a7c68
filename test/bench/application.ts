import { setTimeout as delay } from 'node:timers/promises';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { WhyView } from '#services/api/schemas.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { loadExampleImages } from '#test/fixtures/example-images.ts';
import { ExampleSite, OUTSIDE } from '#test/fixtures/example-site.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { PGDATA, postgresProgram } from '#test/fixtures/postgres-image.ts';
import { Uploader } from '#test/fixtures/uploader.ts';
import { OurCluster } from './ours.ts';
import { describePhases, phaseSeries, type RecordedOutage, recordedOutage } from './outage-phases.ts';
import { type BenchReport, compare, limit, limitTotal, type Series } from './report.ts';
import { type BenchContext, onHosts, repeat, repeatWarm } from './rig.ts';

// The Compose example over HTTPS loses its database's machine. See README.md.

const PEERS = [1, 2, 3];
const OUTAGE = 'power cut -> next upload';
const SHORT_LEASE_MS = 2000;
/** A master gives a voter that has just returned one ordinary lease before it fails anything over. */
const SETTLE_MS = 5000;

/**
 * What no failover can beat: the lease, and a plain engine that starts the killed database in a new container. On a network of its own,
 * as Compose makes one, the engine also sets up a resolver in the container.
 */
async function bounds(context: BenchContext, lab: HostLab, network: 'bridge' | 'own'): Promise<readonly number[]> {
  if (!context.sides.has('reference')) return [];
  const docker = (...args: string[]) => lab.run(1, ['docker', ...args]);
  const wait = `until ${postgresProgram('pg_isready')} -q -U postgres -h ${lab.address(1)} -p 5433; do sleep 0.05; done`;
  if (network === 'own') await docker('network', 'create', network);
  const flags = ['--name=plain', `--network=${network}`, '-p', '5433:5432', '-v', `plain:${PGDATA}`];
  return await repeatWarm(context, `lease + docker run --network=${network}`, context.referenceTrials, async () => {
    const start = performance.now();
    await docker('run', '-d', ...flags, 'postgres:17-bookworm');
    await lab.run(1, ['sh', '-c', wait]);
    const ms = performance.now() - start;
    await docker('rm', '--force', 'plain');
    return SHORT_LEASE_MS + ms;
  });
}

async function powerCuts(context: BenchContext, lab: HostLab) {
  const [app, cluster] = [new ExampleApp(lab), new OurCluster(lab, PEERS)];
  cluster.fleet.hasDefaults = true;
  const slowest: RecordedOutage[] = [];
  let client: Uploader | undefined;

  async function cutPower(uploader: Uploader): Promise<number> {
    const tasks = (await app.tasks(1)).filter(({ managed }) => !managed);
    const victim = PEERS.find((host) => nodeName(host) === tasks.find(({ name }) => name === 'uploads-db')?.node) ?? 0;
    const isMaster = (await cluster.master()) === victim;
    const survivor = (victim % PEERS.length) + 1;
    uploader.host = survivor;
    uploader.resume();
    await uploader.more(10);
    cluster.fleet.setReachable([victim], false);
    const cutAt = await lab.kill(victim);
    await uploader.more(3);
    await uploader.stop();
    const why = async (name: string): Promise<WhyView> =>
      JSON.parse(await app.taskOrg(survivor, 'why', name, '--format', 'json'));
    const lost = tasks.filter(({ node }) => node === nodeName(victim));
    const outages = await Promise.all(lost.map(({ name }) => recordedOutage(() => why(name), cutAt)));
    // An upload needs every service but the worker.
    const needed = outages.filter(({ task }) => task !== 'uploads-worker');
    slowest.push(needed.reduce((a, b) => (b.totalMs > a.totalMs ? b : a)));
    context.log([`${nodeName(victim)}${isMaster ? ', the master' : ''}`, ...outages.map(describePhases)].join('\n  '));
    await cluster.restore(victim);
    await Promise.all([app.untilProtected(survivor), delay(SETTLE_MS)]);
    return uploader.outageMs(cutAt);
  }

  try {
    const [site] = await Promise.all([ExampleSite.start(lab, app, [1]), cluster.form()]);
    await app.taskOrg(1, 'domain', 'configure', ...site.ca.configureFlags);
    await app.taskOrg(1, 'compose', 'up', '--wait', '--wait-timeout', '180');
    const uploader = new Uploader(lab, 1, OUTSIDE, site);
    client = uploader;
    await uploader.more(1);
    await uploader.stop();
    const samples = await repeat(context, OUTAGE, context.trials, () => cutPower(uploader));
    const rows = await until('the database answers', 30_000, () => app.sql(1, 'select name from uploads'));
    const lostUploads = uploader.acknowledged.filter(({ name }) => !rows.split('\n').includes(name)).length;
    return { samples, slowest, lostUploads };
  } finally {
    await client?.stop();
    cluster.close();
  }
}

export const benchApplication = (context: BenchContext): Promise<BenchReport> =>
  onHosts(context, OUTSIDE, true, async (lab) => {
    await loadExampleImages(lab, 1);
    const series = (subject: string, metric: string, samples: readonly number[], unit = 'ms'): Series => ({
      subject,
      metric,
      unit,
      samples,
    });
    const bound = series('plain engine', 'lease + start of the database', await bounds(context, lab, 'bridge'));
    const onNetwork = series('plain engine', '  on a network of its own', await bounds(context, lab, 'own'));
    const { samples, slowest, lostUploads } = await powerCuts(context, lab);
    const errors = samples.map((ms, i) => (100 * Math.abs((slowest[i]?.totalMs ?? 0) - ms)) / ms);
    const ours = series('task-org', OUTAGE, samples);
    return {
      name: 'application',
      setting: [
        'examples/uploads at a domain on 3 hosts, of which one had the images; a client on a fourth uploads over HTTPS',
        "each trial cuts the power of the database's host; the phases are those of the slowest service that an upload needs",
      ],
      series: [
        ours,
        series(
          'task-org',
          'sum of the phases',
          slowest.map(({ totalMs }) => totalMs),
        ),
        ...phaseSeries(slowest),
        bound,
        onNetwork,
      ].filter((one) => one.samples.length > 0),
      comparisons: [
        limit(`${OUTAGE}, median`, samples, 3000),
        limit(`${OUTAGE}, worst`, samples, 4000, 100),
        limit("the phases' sum differs from it by, %, worst", errors, 10, 100),
        limitTotal('acknowledged uploads that were lost', lostUploads, 0),
        compare(OUTAGE, ours, bound, 'smaller'),
      ].filter((one) => one !== undefined),
    };
  });
