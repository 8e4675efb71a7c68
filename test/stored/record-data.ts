import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { until } from '#chaos/scenario/until.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';
import { RELEASES, type Release, releaseDist } from '#test/fixtures/releases.ts';
import { EXPORTED_FILES, FIRST_FILES, LAST_FILES, SECRET } from './contents.ts';
import { readStore } from './read-store.ts';
import { writeReleaseFile } from './release-files.ts';

// Uses one peer of a release, exports its cluster, cuts its power, and archives what is on the disk.

const LEVEL_BLOCK_BYTES = 32_768;
const LEVEL_HEADER_BYTES = 7;

/** Runs the release's command line, and returns its output. */
type Cli = (...args: string[]) => string;

export async function recordData(release: Release): Promise<void> {
  // A peer stores the environment of its processes, and the archive must hold nothing of this machine.
  const unset = Object.fromEntries(Object.keys(process.env).map((name) => [name, undefined]));
  const cluster = new TestCluster({ ...unset, ...PATIENT_LEASES, PATH: '/usr/bin:/bin' });
  try {
    cluster.extras.set(1, { programs: releaseDist(release) });
    await cluster.fleet.form({ peers: 1, joining: 1, witnesses: 0, runtime: 'process', seed: 'test' });
    await use(cluster, release);
    await cluster.kill(1);
    copyStore(cluster.dataDir(1), join(cluster.dir, 'applied'));
    await loseLastWrites(cluster.dataDir(1), join(cluster.dir, 'trial'));
    writeFileSync(join(cluster.dir, 'origin'), cluster.dir);
    const options = ['--owner=0', '--group=0', '--numeric-owner', '--sort=name', '--exclude=*.sock'];
    // Empty space, Node's cache of compiled code, and LevelDB's account of its own work.
    const leftOut = ['node1/reserve', 'node1/run/compiled', 'db/LOG*'].map((path) => `--exclude=${path}`);
    const members = ['node1', 'applied', 'export', 'key', 'origin'];
    const archive = execFileSync('tar', ['-c', ...options, ...leftOut, ...members], {
      cwd: cluster.dir,
      maxBuffer: 2 ** 28,
    });
    writeReleaseFile(release, 'data.tar', archive);
  } finally {
    await cluster.dispose();
  }
}

async function use(cluster: TestCluster, release: Release): Promise<void> {
  const cli: Cli = (...args) => {
    const program = join(releaseDist(release), 'task-org.js');
    const options = { cwd: cluster.dir, stdio: 'pipe', encoding: 'utf8' } as const;
    return execFileSync(process.execPath, [program, '--data-dir', cluster.dataDir(1), ...args], options);
  };
  const write = (task: string, files: Readonly<Record<string, Buffer>>): void => {
    for (const [name, bytes] of Object.entries(files)) {
      const path = join(cluster.dataDir(1), `volumes/${task}.0/data`, name);
      mkdirSync(dirname(path), { recursive: true });
      writeFileSync(path, bytes);
    }
  };
  const backUp = (task: string) => cluster.call(1, 'POST', `/v1/tasks/${task}/backup`, {});

  for (const name of ['db', 'stopped', 'removed']) {
    await cluster.fleet.submit(sleeper(name, { volumes: ['data:/data'], backup: { every: '1h', copies: 1 } }));
    await cluster.untilRunning(1, name);
    write(name, name === 'db' ? FIRST_FILES : { rows: Buffer.from(name) });
    await backUp(name);
  }
  write('db', EXPORTED_FILES);
  await backUp('db');
  cli('stop', 'stopped');
  cli('rm', '-f', 'removed');
  if (release !== '0.1.0') await useFeatures(cluster, release, cli);
  cli('backup', 'export', '--all', '--to', 'export', '--key-file', 'key');
  write('db', LAST_FILES);
  await cluster.fleet.submit(sleeper('late', { constraints: ['node.name==absent'] }));
  await cluster.untilTask(1, 'late', () => true, 'known');
  // The peer stores what it has applied a moment later.
  await until('the last entry is stored as applied', WAIT_MS, async () => {
    copyStore(cluster.dataDir(1), join(cluster.dir, 'trial'));
    const { consensus, state } = await readStore(join(cluster.dir, 'trial'));
    return consensus.applied === consensus.entries.at(-1)?.index && state.some(({ key }) => key === 'task/late');
  });
}

async function useFeatures(cluster: TestCluster, release: Release, cli: Cli): Promise<void> {
  const post = (path: string, body: object) => cluster.call(1, 'POST', path, body);
  await until(
    'the cluster is at the version of its release',
    WAIT_MS,
    async () => (await cluster.cluster(1)).version.current === RELEASES[release],
  );
  writeFileSync(join(cluster.dir, 'password'), SECRET);
  cli('secret', 'create', 'password', 'password');
  writeFileSync(join(cluster.dir, 'settings'), 'colour = blue\n');
  cli('config', 'create', 'settings', 'settings');
  for (const word of ['first', 'second']) {
    const web = sleeper('shop_web', {
      stack: 'shop',
      service: 'web',
      command: ['sh', '-c', 'echo "$WORD $PASSWORD in $PWD"; exec sleep 100000'],
      env: { WORD: word },
      secrets: [{ source: 'password', env: 'PASSWORD' }],
      update: { monitor: '0s', drain: '0s' },
    });
    await cluster.call(1, 'PUT', '/v1/stacks/shop', { tasks: [web] });
    await until(`the stack prints ${word}`, WAIT_MS, () => cli('logs', 'shop_web').includes(`${word} ${SECRET}`));
  }
  await post('/v1/jobs', { name: 'report', command: ['echo', 'the output of a job'], cpus: 0.1 });
  await until(
    'the job has succeeded',
    WAIT_MS,
    async () => (await cluster.call<{ state: string }>(1, 'GET', '/v1/jobs/report')).state === 'succeeded',
  );
  await post('/v1/jobs', { name: 'leap-day', command: ['true'], cpus: 0.1, schedule: '0 0 29 2 *' });
  await post('/v1/api-tokens', { name: 'reader', role: 'viewer' });
  // Never called, since the only machine cannot lose itself.
  await post('/v1/webhooks', { name: 'pager', url: 'http://127.0.0.1:9/', events: ['machine.lost'] });
  // Neither the chain nor the strategy is started.
  const command = ['sleep', '100000'];
  await post('/v1/chains', { name: 'tags', handlers: { a: { command } } });
  await post('/v1/architectures', { name: 'tagger', endpoint: { port: 80 }, tasks: [{ name: 'api', command }] });
}

function copyStore(from: string, to: string): void {
  rmSync(to, { recursive: true, force: true });
  for (const name of ['votes', 'db']) cpSync(join(from, name), join(to, name), { recursive: true });
}

/** A peer flushes a log entry, but not the records that it changes. This drops such writes from LevelDB's journal, as a power cut can. */
async function loseLastWrites(dataDir: string, trialDir: string): Promise<void> {
  const name = readdirSync(join(dataDir, 'db')).findLast((one) => one.endsWith('.log')) ?? '';
  const journal = join(dataDir, 'db', name);
  for (const offset of writeOffsets(readFileSync(journal)).reverse()) {
    truncateSync(journal, offset);
    copyStore(dataDir, trialDir);
    const { consensus, problems } = await readStore(trialDir);
    if (problems.length > 0) break;
    if (consensus.applied < (consensus.entries.at(-1)?.index ?? 0)) return;
  }
  throw new Error('no power cut leaves this store with an unapplied entry');
}

/** Where each record of the journal begins (LevelDB, doc/log_format.md). */
function writeOffsets(journal: Buffer): number[] {
  const offsets: number[] = [];
  let offset = 0;
  while (offset + LEVEL_HEADER_BYTES <= journal.length) {
    offsets.push(offset);
    offset += LEVEL_HEADER_BYTES + journal.readUInt16LE(offset + 4);
    const rest = LEVEL_BLOCK_BYTES - (offset % LEVEL_BLOCK_BYTES);
    if (rest < LEVEL_HEADER_BYTES) offset += rest;
  }
  return offsets;
}
