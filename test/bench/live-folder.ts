import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { mkdir, readFile, rm, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { promisify } from 'node:util';
import { BUSYBOX_IMAGE } from '#chaos/scenario/hosts/image.ts';
import { pollUntil } from '#driver/retry.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { OurCluster } from './ours.ts';
import { type BenchReport, compare, limit, type Series } from './report.ts';
import { type BenchContext, inTurn, onHosts } from './rig.ts';

const [FOLDER_HOST, TASK_HOST] = [1, 2];
const ALLOWED_MS = 2000;
const SMALL = randomBytes(100_000);
const LARGE_BYTES = 128e6;
const TREE = { directories: 1000, files: 100 };
/** Longer than either mount caches a listing. */
const CACHE_MS = 1100;
const LOCAL = 'task-org, local';
const REMOTE = 'task-org, remote';
const DISK = 'disk';
const RCLONE = 'rclone mount';

/** A mount, and the directory that it shows. */
interface Side {
  readonly folder: string;
  readonly volume: string;
}

/** Milliseconds from the start of a write in one directory until the other has all bytes of the file. */
async function timeArrival(from: string, to: string, data: Buffer): Promise<number> {
  const [name, start] = [randomBytes(6).toString('hex'), performance.now()];
  await writeFile(join(from, name), data);
  const isThere = async () => (await stat(join(to, name)).catch(() => undefined))?.size === data.length;
  if (!(await pollUntil(isThere, { everyMs: 1, timeoutMs: 10_000 }))) throw new Error(`${name} did not reach ${to}`);
  const elapsedMs = performance.now() - start;
  if (!data.equals(await readFile(join(to, name)))) throw new Error(`${name} differs in ${to}`);
  await rm(join(from, name));
  return elapsedMs;
}

async function timed(command: string, ...args: string[]): Promise<{ seconds: number; stdout: string }> {
  const start = performance.now();
  const { stdout } = await promisify(execFile)(command, args);
  return { seconds: (performance.now() - start) / 1000, stdout };
}

/** Copies the large file into the volume or the folder, and compares the copy in the volume. Returns MB/s. */
async function copyRate(source: string, { folder, volume }: Side, direction: 'write' | 'read'): Promise<number> {
  const name = randomBytes(6).toString('hex');
  const inFolder = join(folder, name);
  const target = direction === 'write' ? inFolder : join(volume, name);
  const written = await timed('dd', `if=${source}`, `of=${target}`, 'bs=1M', 'conv=fsync');
  await pollUntil(() => stat(inFolder).catch(() => undefined), { everyMs: 10, timeoutMs: 10_000 });
  const { seconds } = direction === 'write' ? written : await timed('dd', `if=${inFolder}`, 'of=/dev/null', 'bs=1M');
  await timed('cmp', source, direction === 'write' ? join(volume, name) : inFolder);
  await rm(join(volume, name));
  return LARGE_BYTES / 1e6 / seconds;
}

async function timeWalk({ folder }: Side): Promise<number> {
  await delay(CACHE_MS);
  // Asking for the size makes find call stat.
  const { seconds, stdout } = await timed('find', join(folder, 'tree'), '-type', 'f', '-size', '0', '-printf', '.');
  if (stdout.length !== TREE.directories * TREE.files) throw new Error(`${folder} shows ${stdout.length} files`);
  return seconds;
}

export async function benchLiveFolder(context: BenchContext): Promise<BenchReport> {
  const large = join(context.dir, 'live-folder-source');
  await mkdir(context.dir, { recursive: true });
  await writeFile(large, randomBytes(LARGE_BYTES));
  const cases: [metric: string, unit: 'ms' | 's' | 'MB/s', measure: (side: Side) => Promise<number>][] = [
    ['a dropped file reaches the volume', 'ms', ({ folder, volume }) => timeArrival(folder, volume, SMALL)],
    ["the task's file appears in the folder", 'ms', ({ folder, volume }) => timeArrival(volume, folder, SMALL)],
    ['writing', 'MB/s', (side) => copyRate(large, side, 'write')],
    ['reading', 'MB/s', (side) => copyRate(large, side, 'read')],
    ['a walk', 's', timeWalk],
  ];
  const series: Series[] = [];
  await onHosts(context, 2, true, async (lab, all) => {
    const [cluster, app, home] = [new OurCluster(lab, all), new ExampleApp(lab), lab.homeInside];
    const sh = (host: number, lines: string): Promise<string> => app.script(host, lines, home);
    const seenFrom = (host: number, path: string): string => `/proc/${lab.initPid(host)}/root${path}`;
    const sides = new Map<string, Side>();
    try {
      if (context.sides.has('ours')) {
        await cluster.form();
        for (const [subject, name, host] of [
          [LOCAL, 'local', FOLDER_HOST],
          [REMOTE, 'remote', TASK_HOST],
        ] as const) {
          const where = `--constraint node.name==node${host} --stop-signal SIGKILL`;
          await sh(
            FOLDER_HOST,
            `task-org run --wait --name ${name} ${where} -v data:/data ${BUSYBOX_IMAGE} sleep 9999`,
          );
          await sh(FOLDER_HOST, `task-org allow ${home}/${name}; task-org volume mount ${name}:/data ${name}`);
          const volume = await sh(host, `docker inspect -f '{{(index .Mounts 0).Source}}' $(docker ps -q)`);
          sides.set(subject, {
            folder: seenFrom(FOLDER_HOST, `${home}/${name}`),
            volume: seenFrom(host, volume.trim()),
          });
        }
        const { volume = '' } = sides.get(LOCAL) ?? {};
        sides.set(DISK, { folder: volume, volume });
      }
      if (context.sides.has('reference')) {
        const [address, password] = [lab.address(TASK_HOST), randomBytes(12).toString('hex')];
        const start = (words: string, isReady: string): string =>
          `mkdir plain; setsid rclone ${words} --dir-cache-time 1s >rclone.log 2>&1 </dev/null &
          for i in $(seq 300); do ${isReady} && exit; sleep 0.1; done; cat rclone.log; exit 1`;
        const serve = `serve sftp plain --addr ${address}:2022 --user u --pass ${password}`;
        await sh(TASK_HOST, start(serve, 'grep -q listening rclone.log'));
        const remote = `:sftp,host=${address},port=2022,user=u,pass=$(rclone obscure ${password}):`;
        await sh(FOLDER_HOST, start(`mount "${remote}" plain`, 'mountpoint -q plain'));
        const plain = `${home}/plain`;
        sides.set(RCLONE, { folder: seenFrom(FOLDER_HOST, plain), volume: seenFrom(TASK_HOST, plain) });
      }
      const tree = `mkdir "$0"; cd "$0"; mkdir {1..${TREE.directories}}; printf '%s\\n' {1..${TREE.directories}}/{1..${TREE.files}} | xargs touch; sync -f .`;
      for (const [metric, unit, measure] of cases) {
        if (measure === timeWalk)
          for (const volume of new Set(sides.values().map((side) => side.volume)))
            await timed('bash', '-ec', tree, join(volume, 'tree'));
        const contenders = [...sides].map(([subject, side]) => ({
          subject,
          trials: subject === RCLONE ? context.referenceTrials : context.trials,
          trial: () => measure(side),
        }));
        for (const [subject, samples] of await inTurn(context, contenders))
          series.push({ subject, metric, unit, samples });
      }
    } finally {
      cluster.close();
      // The lab could not delete an immutable directory.
      await sh(FOLDER_HOST, 'set +e; task-org volume unmount local remote; chattr -i local remote; true');
      await rm(large);
    }
  });
  const of = (subject: string, metric: string) =>
    series.find((one) => one.subject === subject && one.metric === metric);
  return {
    name: 'live-folder',
    setting: [
      `delays with ${SMALL.length / 1000} kB, rates with ${LARGE_BYTES / 1e6} MB, a walk with stat of ${TREE.directories * TREE.files} files`,
      'remote: the files are on another host; disk: the directory of the local volume',
      'rclone: over rclone serve sftp, without a write cache, and with directories cached for 1 s; it does not sync a closed file',
    ],
    series,
    comparisons: cases.flatMap(([metric, unit]) => {
      const remote = of(REMOTE, metric);
      const better = unit === 'MB/s' ? 'larger' : 'smaller';
      const worst = remote && unit === 'ms' ? [limit(`${metric}: worst`, remote.samples, ALLOWED_MS, 100)] : [];
      return [
        compare(`${metric}: remote, against rclone`, remote, of(RCLONE, metric), better, unit === 'ms' ? null : 2) ??
          [],
        compare(`${metric}: local, against the disk`, of(LOCAL, metric), of(DISK, metric), better) ?? [],
        worst,
      ].flat();
    }),
  };
}
