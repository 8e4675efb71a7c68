import { randomUUID } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, readlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';

// Vitest's global setup: a run that leaves a process, mount, loop device or network namespace behind fails and names it.

const MARK = 'TEST_RUN_ID';
/** Processes that were told to end, and loop devices that were detached, take a moment to go. */
const GRACE_MS = 10_000;

/** Empty if the process or device has gone meanwhile, or belongs to another user. */
function orEmpty(read: () => string): string {
  try {
    return read();
  } catch {
    return '';
  }
}
const text = (path: string): string => orEmpty(() => readFileSync(path, 'utf8'));
const names = (dir: string): string[] => (existsSync(dir) ? readdirSync(dir) : []);
const isTemporary = (path: string): boolean => path.startsWith(`${tmpdir()}/`);

/** Tasks do not inherit the mark, but their working directory was in a cluster's, which is removed by now. */
function processes(run: string): string[] {
  return names('/proc')
    .filter((pid) => /^\d+$/.test(pid) && Number(pid) !== process.pid)
    .flatMap((pid) => {
      const cwd = orEmpty(() => readlinkSync(`/proc/${pid}/cwd`));
      const isOurs = text(`/proc/${pid}/environ`).includes(run) || (isTemporary(cwd) && cwd.endsWith(' (deleted)'));
      // Vitest's own workers end after this check.
      const isWorker = text(`/proc/${pid}/status`).includes(`\nPPid:\t${process.pid}\n`);
      const command = text(`/proc/${pid}/cmdline`).replaceAll('\0', ' ').slice(0, 200).trim();
      return isOurs && !isWorker ? [`process ${pid} (${command}) in ${cwd}`] : [];
    });
}

/** What could be a leftover of the run with this id. */
export function leftovers(run: string): string[] {
  const mounts = text('/proc/self/mounts')
    .split('\n')
    .map((line) => line.split(' ')[1] ?? '');
  const images = names('/sys/block').map((name) => ({
    name,
    file: text(`/sys/block/${name}/loop/backing_file`).trim(),
  }));
  return [
    ...processes(run),
    ...mounts.filter(isTemporary).map((path) => `mount ${path}`),
    ...images.filter(({ file }) => file !== '').map(({ name, file }) => `loop device ${name} (${file})`),
    ...names('/run/netns').map((name) => `network namespace ${name}`),
  ];
}

/** Mounts, devices and namespaces do not say whose they are. */
function hasOtherRun(run: string): boolean {
  const environments = names('/proc')
    .filter((pid) => /^\d+$/.test(pid))
    .map((pid) => text(`/proc/${pid}/environ`));
  return environments.some((one) => one.includes('VITEST=true') && !one.includes(run));
}

export function setup(): (() => Promise<void>) | undefined {
  // A run that a test has started is checked by the outer one.
  if (process.env[MARK] !== undefined) return undefined;
  const run = randomUUID();
  process.env[MARK] = run;
  const before = new Set(leftovers(run));
  return async () => {
    const isAlone = !hasOtherRun(run);
    if (!isAlone) process.stderr.write('Other tests are running, so only processes are checked for leftovers.\n');
    const added = (): string[] => (isAlone ? leftovers(run) : processes(run)).filter((one) => !before.has(one));
    for (const end = Date.now() + GRACE_MS; added().length > 0 && Date.now() < end;) await delay(200);
    const left = added();
    if (left.length === 0) return;
    process.stderr.write(`\nThe tests left these behind:\n${left.map((one) => `  ${one}\n`).join('')}`);
    process.exitCode = 1;
  };
}
