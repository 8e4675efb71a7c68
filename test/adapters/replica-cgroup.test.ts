import { randomUUID } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { readProcStat } from '#adapters/process/proc-fs.ts';
import { readRecord } from '#adapters/process/replica-record.ts';
import {
  createReplicaCgroup,
  parentCgroupName,
  removeClusterCgroups,
  replicaCgroups,
} from '#adapters/process/replica-cgroup.ts';
import { Machine, sh } from '#test/contract/runtime-process-bed.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

it.skipIf(lacks('cgroups'))('finds and removes its groups in every hierarchy in which it made them', async () => {
  const cluster = randomUUID();
  const parent = parentCgroupName(cluster, 'node');
  const dirs = createReplicaCgroup(parent, 'one', { cpus: 0, pins: undefined, memoryBytes: 0 })?.dirs ?? [];
  const found = replicaCgroups(parent).get('one') ?? [];
  await removeClusterCgroups(cluster);
  expect(found).toEqual(dirs);
  expect(dirs.map(dirname).filter(existsSync)).toEqual([]);
});

it.skipIf(lacks('cgroups')).for([
  ['nothing', 'echo $$ >pid'],
  ['a daemon', `setsid sh -c 'echo $$ >pid; exec sleep 600' & until [ -s pid ]; do :; done`],
] as const)('leaves no process or group of a command that succeeds and leaves %s behind', async ([, script]) => {
  const machine = new Machine();
  onTestFinished(() => machine.dispose());
  const { replicaId } = await machine.start(sh(script));
  expect((await machine.exit(replicaId)).exitCode).toBe(0);
  const { cwd = '', cgroupDirs = [] } = (await readRecord(join(machine.dataDir, 'copies', replicaId))) ?? {};
  expect(readProcStat(Number(readFileSync(join(cwd, 'pid'), 'utf8')))?.state ?? 'Z').toMatch(/[ZX]/);
  expect(cgroupDirs).not.toEqual([]);
  expect(cgroupDirs.filter(existsSync)).toEqual([]);
});
