import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { BUSYBOX_IMAGE } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { GitServer } from '#test/fixtures/git-server.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import type { OwnerShell } from './everyday-shell.ts';
import { type BenchReport, compare, limit, type Series } from './report.ts';
import { type BenchContext, inTurn } from './rig.ts';

const SERVED = 'commit to served';
const GAP = 'longest gap between answers';
const TIMEOUT_MS = 90_000;
const OUR_PORT = 8112;
const DOCKER_PORT = 8113;

/** Prints the time and the text of each good answer. No request waits for an earlier one. */
const CLIENT = `
const options = () => ({ agent: false, signal: AbortSignal.timeout(2000) });
const print = (response) => response.on('error', () => {}).on('data', (text) => response.statusCode === 200 && console.log(Date.now() + ' ' + text));
setInterval(() => require('node:http').get(process.argv[1], options(), print).on('error', () => {}), 50);`;

const site = (port: number) => ({
  services: {
    web: {
      image: BUSYBOX_IMAGE,
      init: true,
      restart: 'always',
      command: ['httpd', '-f', '-h', '/www'],
      ports: [`${port}:80`],
      volumes: ['./www:/www:ro'],
    },
  },
});

/** Starts a client. The result runs `change`, and waits until the page is `version`. */
async function watchPage(lab: HostLab, port: number) {
  const url = `http://${lab.address(1)}:${port}/version`;
  const { logFile } = await lab.spawn(1, `client-${port}`, [process.execPath, '-e', CLIENT, url]);
  const answers = () =>
    readFileSync(logFile, 'utf8')
      .split('\n')
      .slice(0, -1)
      .map((line) => ({ at: Number.parseInt(line, 10), text: line.split(' ')[1] }));
  await until(`${url} answers`, TIMEOUT_MS, () => answers().length > 0);
  return async (version: string, change: () => Promise<unknown>) => {
    const start = Date.now();
    await change();
    const end = Date.now();
    const isNew = ({ text }: { text: string | undefined }): boolean => text === version;
    await until(`version ${version} is served`, TIMEOUT_MS, () => answers().some((one) => one.at > end && isNew(one)));
    const later = answers().filter(({ at }) => at > start);
    return {
      servedMs: (later.find(isNew)?.at ?? Number.NaN) - start,
      gapMs: Math.max(...later.map(({ at }, i) => at - (later[i - 1]?.at ?? start))),
    };
  };
}

/** A commit changes one static page of a stack that follows git. The reference is a restart of the same server under Docker Compose. */
export async function measureCommit(
  context: BenchContext,
  lab: HostLab,
  shell: OwnerShell,
): Promise<Pick<BenchReport, 'series' | 'comparisons'>> {
  const git = new GitServer(join(context.dir, `${context.prefix}-git`));
  try {
    const { url, command, flags } = git.https(lab.address(1), 9443);
    const { logFile } = await lab.spawn(1, 'git-server', command);
    await until('the git server listens', TIMEOUT_MS, () => readFileSync(logFile, 'utf8').includes('listening'));
    git.push('First version', { 'site/compose.yaml': site(OUR_PORT), 'site/www/version': 'first' });
    await shell.run([...shell.taskOrg, 'git', 'add', 'site', url, '--interval', '1h', '--monitor', '1s', ...flags]);
    const sync = () => shell.run([...shell.taskOrg, 'git', 'sync', 'site']);
    await sync();
    const folder = shell.folder('docker-site', { 'compose.yaml': site(DOCKER_PORT), 'www/version': 'first' });
    await shell.run([...shell.dockerCompose, 'up', '-d'], folder);
    const changeOurs = await watchPage(lab, OUR_PORT);
    const changeDocker = await watchPage(lab, DOCKER_PORT);

    const served: number[] = [];
    const gaps = await inTurn(context, [
      {
        subject: 'task-org',
        trials: context.sides.has('ours') ? context.trials : 0,
        trial: async (round) => {
          git.push(`Version ${round}`, { 'site/www/version': `${round}` });
          const { servedMs, gapMs } = await changeOurs(`${round}`, sync);
          if (round >= 0) served.push(servedMs);
          return gapMs;
        },
      },
      {
        subject: 'docker-compose restart',
        trials: context.sides.has('reference') ? context.referenceTrials : 0,
        trial: async () =>
          (await changeDocker('first', () => shell.run([...shell.dockerCompose, 'restart'], folder))).gapMs,
      },
    ]);
    const series = [...gaps].map(([subject, samples]): Series => ({ subject, metric: GAP, unit: 'ms', samples }));
    if (served.length === 0) return { series, comparisons: [] };
    return {
      series: [{ subject: 'task-org', metric: SERVED, unit: 'ms', samples: served }, ...series],
      comparisons: [
        limit(`${SERVED}, worst`, served, 3000, 100),
        limit(`${GAP}, worst`, gaps.get('task-org') ?? [], 1000, 100),
        compare(GAP, series[0], series[1], 'smaller'),
      ].filter((one) => one !== undefined),
    };
  } finally {
    git.remove();
  }
}
