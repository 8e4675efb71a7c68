import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { BUSYBOX_IMAGE } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { formatBytes } from '#model/human-units.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { requireFiles, writeFiles } from './big-volume-files.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, compare, limit, type Series } from './report.ts';
import { type BenchContext, onHosts } from './rig.ts';

const SIZE_BYTES = 5e9;
const FILES = 300_000;
const LONG_MS = 3_600_000;
const [COPY, DOWNTIME] = ['first copy', 'downtime'];

/** A web server for the files, which also appends to one and overwrites a block of another ten times a second. */
const COMPOSE = `services:
  web:
    image: ${BUSYBOX_IMAGE}
    init: true
    restart: unless-stopped
    ports: ["8080:80"]
    volumes: ["./data:/data"]
    healthcheck: {test: "busybox wget -qO- 127.0.0.1/log", interval: 30s}
    entrypoint: [busybox, sh, -c]
    command:
      - cd /data; busybox httpd; while :; do echo x >>log;
        busybox dd if=/dev/urandom of=database bs=8k count=1 seek=$$((RANDOM % 8192)) conv=notrunc,fsync 2>/dev/null; busybox sleep 0.1; done
`;

export async function benchAdopt(context: BenchContext): Promise<BenchReport> {
  const [sizeBytes, files, hosts] = [context.sizeBytes ?? SIZE_BYTES, context.files ?? FILES, context.hosts ?? 3];
  const trials = [];
  for (let round = 0; round < context.trials; round++)
    trials.push(await onHosts(context, hosts, true, (lab, all) => trial(context, lab, all, sizeBytes, files)));
  const seriesOf = (subject: string, metric: string, samples: number[]): Series => ({
    subject,
    metric,
    unit: 'ms',
    samples,
  });
  const [copy, rsync, downtime] = [
    seriesOf(
      'task-org',
      COPY,
      trials.map(({ copyMs }) => copyMs),
    ),
    seriesOf(
      'rsync -a',
      COPY,
      trials.map(({ rsyncMs }) => rsyncMs),
    ),
    seriesOf(
      'task-org',
      DOWNTIME,
      trials.map(({ downtimeMs }) => downtimeMs),
    ),
  ];
  return {
    name: 'adopt',
    setting: [`${formatBytes(sizeBytes)} and ${files} small files in a relative bind, on ${hosts} hosts`],
    series: [
      copy,
      rsync,
      downtime,
      seriesOf(
        'task-org',
        'downtime in the plan',
        trials.map(({ plannedMs }) => plannedMs),
      ),
    ],
    comparisons: [compare(COPY, copy, rsync, 'smaller', 0.5), limit(DOWNTIME, downtime.samples, 15_000)].filter(
      (one) => one !== undefined,
    ),
  };
}

async function trial({ log }: BenchContext, lab: HostLab, all: readonly number[], sizeBytes: number, files: number) {
  const [app, cluster] = [new ExampleApp(lab), new OurCluster(lab, all)];
  const [outside, inside] = [join(lab.paths(1).home, 'files'), `${lab.homeInside}/files`];
  const sh = (lines: string): Promise<string> => app.script(1, lines, inside, LONG_MS);
  mkdirSync(join(outside, 'data'), { recursive: true });
  writeFileSync(join(outside, 'compose.yaml'), COMPOSE);
  const written = writeFiles(join(outside, 'data'), sizeBytes, files);
  try {
    await cluster.form();
    await sh('head -c 64M /dev/urandom >data/database; docker compose up -d; sync');
    const begun = performance.now();
    await sh('rsync -a data/ copy/; sync -f copy');
    const rsyncMs = performance.now() - begun;
    rmSync(join(outside, 'copy'), { recursive: true });
    await sh('sync');
    const client = watchAnswers(lab, all.at(-1) ?? 1);
    // Each line gets the time at which it was printed.
    const output = await sh(
      `set -o pipefail; task-org adopt --yes 2>&1 | while read -r line; do echo "$(date +%s%3N) $line"; done`,
    );
    const downtimeMs = await client.longestGap();
    const lines = output.split('\n');
    const timeOf = (text: string): number => Number.parseInt(lines.find((line) => line.includes(text)) ?? '', 10);
    log(
      lines
        .map((line) => line.replace(/^\d+/, (at) => ((Number(at) - timeOf('measuring')) / 1000).toFixed(1)))
        .join('\n'),
    );
    const pid = Number(await sh("docker inspect -f '{{.State.Pid}}' $(docker ps -q -f name=taskorg-files-web)"));
    await requireFiles(`/proc/${lab.initPid(1)}/root/proc/${pid}/root/data`, written, ['log', 'database']);
    const plannedMs = Number(/downtime: about (\d+) s/.exec(output)?.[1]) * 1000;
    return { rsyncMs, downtimeMs, plannedMs, copyMs: timeOf('copying what has changed') - timeOf('while Docker runs') };
  } finally {
    cluster.close();
  }
}

/** Asks host 1 for a file ten times a second. */
function watchAnswers(lab: HostLab, from: number) {
  const curl = ['curl', '-fs', '--noproxy', '*', '-m', '2', `http://${lab.address(1)}:8080/d0/0`];
  const answers: number[] = [];
  let isStopped = false;
  const asking = (async () => {
    for (; !isStopped && lab.isUp(from); await delay(100))
      if ((await lab.exec(from, curl)).code === 0) answers.push(performance.now());
  })();
  asking.catch(() => {});
  return {
    longestGap: async (): Promise<number> => {
      const count = answers.length;
      await until('the adopted service answers', 60_000, () => answers.length > count);
      isStopped = true;
      await asking;
      return Math.max(...answers.map((at, i) => at - (answers[i - 1] ?? at)));
    },
  };
}
