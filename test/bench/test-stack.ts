import { hash } from 'node:crypto';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { testStacksDirectory, namesIn } from '#features/applications/test-stacks/machine/layout.ts';
import type { TestStackView } from '#features/applications/test-stacks/schemas.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { LibraryMeter } from './library-meter.ts';
import {
  ALLOWED_RATIO,
  LONG_MS,
  longestGap,
  PEER_HOSTS,
  photoPath,
  sizeName,
  taskOrgCommand,
  writePhotos,
} from './library-steps.ts';
import { OurCluster } from './ours.ts';
import { MB } from './replication-cluster.ts';
import { type BenchReport, limit, type Series } from './report.ts';
import { type BenchContext, onHosts } from './rig.ts';
import { recordAnswers } from './web-client.ts';

const SIZE_BYTES = 4e9;
const CLIENT_HOST = 4;
const TIMEOUT_MS = 300_000;
const ALLOWED_SILENCE_MS = 1000;
const ALLOWED_STORED_MB = 10;
const [START, STORED, SILENCE] = [
  'try, until a photo is served',
  'stored for the test stack',
  "the real stack's longest silence",
];
/** The hosts share one disk and two cores. A standby would be restored while the test stacks are measured. */
const FLAGS = ['--set', 'data.keepFree=2GiB', '--set', 'data.standby=0'];
/** Without a health check, the test stack counts as healthy a moment before its server listens. */
const FETCH_CHECKSUM = `for try in $(busybox seq 100); do
  problem=$(busybox wget -qO /dev/null "$0" 2>&1) && break || busybox sleep 0.05
done; echo -n "$problem"; busybox wget -qO- "$0" | busybox sha256sum`;
const PROJECT = {
  services: {
    web: {
      image: BUSYBOX_IMAGE,
      init: true,
      command: ['sh', '-c', 'echo ok >/library/ready; exec httpd -f -p 80 -h /library'],
      ports: ['8080:80'],
      volumes: ['library:/library'],
      'x-task-org': { backup: '1h' },
    },
  },
  volumes: { library: {} },
};

/** What it costs to start a test stack with a photo library, at two sizes of that library. */
export async function benchTestStack(context: BenchContext): Promise<BenchReport> {
  const sizeBytes = context.sizeBytes ?? SIZE_BYTES;
  const measure = (bytes: number): Promise<readonly Series[]> =>
    onHosts(context, CLIENT_HOST, true, (lab) => measureSize(context, lab, bytes));
  const [small, large] = [await measure(sizeBytes / 10), await measure(sizeBytes)];
  const samples = (series: readonly Series[], metric: string): readonly number[] =>
    series.find((one) => one.metric === metric)?.samples ?? [];
  const smallTimes = samples(small, `${START}: time`);
  const ratios = samples(large, `${START}: time`).map((seconds, trial) => seconds / (smallTimes[trial] ?? Number.NaN));
  return {
    name: 'test-stack',
    setting: [
      'a web server with photos of 200 kB in a backed-up volume, on 3 hosts that share one disk',
      "read, written, CPU and memory are of task-org's processes; read includes the page cache, pipes and sockets",
    ],
    series: [...small, ...large],
    comparisons: [
      limit(`time, ${sizeName({ sizeBytes })} / ${sizeName({ sizeBytes: sizeBytes / 10 })}`, ratios, ALLOWED_RATIO),
      limit(`${STORED}, MB`, samples(large, STORED), ALLOWED_STORED_MB),
      limit(
        `${SILENCE}, ms`,
        [small, large].flatMap((series) => samples(series, SILENCE)),
        ALLOWED_SILENCE_MS,
        100,
      ),
    ],
  };
}

/** The real stack's volume, as seen from outside its host. */
function findLibrary(lab: HostLab): Promise<string> {
  return until('the web server runs', TIMEOUT_MS, async () => {
    for (const host of PEER_HOSTS) {
      const name = (await lab.runningContainers(host)).find((one) => one.startsWith('taskorg-photos-web'));
      if (name === undefined) continue;
      const format = '{{range .Mounts}}{{if eq .Destination "/library"}}{{.Source}}{{end}}{{end}}';
      const source = await lab.run(host, ['docker', 'inspect', '--format', format, name]);
      return `/proc/${lab.initPid(host)}/root${source.trim()}`;
    }
    return undefined;
  });
}

async function measureSize({ trials, log }: BenchContext, lab: HostLab, sizeBytes: number): Promise<readonly Series[]> {
  const cluster = new OurCluster(lab, PEER_HOSTS, () => FLAGS);
  const meter = new LibraryMeter(lab, sizeName({ sizeBytes }), log);
  const options = { cwd: join(lab.homeInside, 'photos'), timeoutMs: LONG_MS };
  const taskOrg = (...args: string[]): Promise<string> => lab.run(1, taskOrgCommand(lab, args), options);
  try {
    await cluster.form();
    mkdirSync(join(lab.paths(1).home, 'photos'));
    writeFileSync(join(lab.paths(1).home, 'photos/compose.yaml'), JSON.stringify(PROJECT));
    await taskOrg('up', '-d', '--wait');
    const library = await findLibrary(lab);
    writePhotos(library, sizeBytes);
    await taskOrg('backup', 'now', '--stack', 'photos');
    await until('the backup has its copies', LONG_MS, async () => {
      const { items } = await cluster.fleet.request<{ items: BackupView[] }>('GET', '/v1/backups?task=photos-web');
      return items.some((one) => one.newest && one.files > 1 && !one.underReplicated);
    });
    // Otherwise the cluster would start a test restore by itself, which would count as the test stack's work.
    await taskOrg('backup', 'verify', 'photos-web');
    await lab.run(1, ['sync', '-f', '.'], options);
    const answers = await recordAnswers(lab, CLIENT_HOST, `http://${lab.address(1)}:8080/ready`);
    await until('the client is answered', TIMEOUT_MS, () => answers().length > 0);

    for (let trial = 0; trial < trials; trial++) {
      const [photo, first, storedBefore] = [photoPath(trial), answers().length - 1, await meter.storedBytes()];
      const checksum = hash('sha256', readFileSync(join(library, photo)));
      await meter.count(START, async () => {
        const [port] = (JSON.parse(await taskOrg('try', 'photos', '--format', 'json')) as TestStackView).ports;
        const url = `http://${port?.address}:${port?.host}/${photo}`;
        const served = await lab.run(1, ['sh', '-c', FETCH_CHECKSUM, url]);
        if (!served.startsWith(checksum))
          throw new Error(`the test stack did not serve the photo at ${url}: ${served}`);
      });
      meter.record(STORED, 'MB', Math.max(0, (await meter.storedBytes()) - storedBefore) / MB);
      await taskOrg('try', '--rm', 'photos');
      await untilTestStackIsGone(lab);
      const now = Date.now();
      await until('the client is answered', TIMEOUT_MS, () => (answers().at(-1) ?? 0) > now);
      meter.record(SILENCE, 'ms', longestGap(answers().slice(first)));
    }
    return meter.finish().series;
  } finally {
    meter.close();
    cluster.close();
  }
}

function untilTestStackIsGone(lab: HostLab): Promise<boolean> {
  const hasNone = (host: number): boolean => namesIn(testStacksDirectory(peerDataDir(lab, host))).length === 0;
  return until("the test stack's files are gone", TIMEOUT_MS, () => PEER_HOSTS.every(hasNone));
}
