import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { cgroupMounts } from '#adapters/process/cgroup-fs.ts';
import { isFrozen } from '#adapters/process/fence-target.ts';
import { freeze, thaw } from '#adapters/process/freeze-target.ts';
import { isAlive } from '#adapters/process/kill-target.ts';
import { bootId } from '#adapters/process/proc-fs.ts';
import { openLeaseDir, runtimeRoots } from '#boot/lease-dir.ts';
import { nameProcess, writeProcessFile } from '#adapters/process/process-file.ts';
import type { KillTarget, PausedBy } from '#model/boot-protocol.ts';
import { until } from '#chaos/scenario/until.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { BootBed } from './boot-bed.ts';

let bed: BootBed;
beforeEach(async () => {
  bed = await new BootBed().listen();
});
afterEach(() => bed.dispose());

const renew = (inMs: number): void =>
  bed.tell({ do: 'deadline', replicaId: 'db', deadlineMs: bed.time.nowMs() + inMs });
const frozen = (target: KillTarget) => until('a freeze', 50_000, async () => isFrozen(target));
async function pause(by: PausedBy): Promise<unknown> {
  bed.tell({ do: 'pause', replicaId: 'db', by });
  return (await bed.event('paused')).error;
}
/** Resolves when everything sent so far is in the supervisor's files. */
async function saved(): Promise<void> {
  bed.tell({ do: 'register', replicaId: 'barrier', exclusive: false, targets: [] });
  await bed.event('registered');
}

for (const [version, mount] of [
  ['v1', cgroupMounts().find((m) => !m.v2 && m.controllers.includes('freezer'))],
  ['v2', cgroupMounts().find((m) => m.v2)],
] as const)
  describe.skipIf(lacks(`freezer-${version}`))(`fencing with the cgroup ${version} freezer`, () => {
    async function writer() {
      const boot = bed.boot();
      await bed.event('hello');
      const file = join(bed.dataDir, 'writes');
      writeFileSync(file, '');
      const victim = bed.cgroupVictim(
        `task-org-fence-${process.pid}`,
        mount,
        `while sleep 0.01; do echo >>'${file}'; done`,
      );
      await bed.lease('db', victim.target, 60_000);
      const writes = (): number => statSync(file).size;
      const runs = (from = writes()) => until('a write', 50_000, async () => writes() > from);
      return { ...victim, boot, writes, runs };
    }

    it('neither a fence nor a backup lifts the other, and a kill does not thaw', async () => {
      const { target, writes, runs, ended } = await writer();
      await pause('freezer');
      await freeze(target);
      const before = writes();
      renew(0);
      await saved();
      await pause(null);
      expect(isFrozen(target)).toBe(true);
      expect(await pause('engine')).toMatch(/frozen/);
      await pause('freezer');
      renew(60_000);
      await saved();
      expect([isFrozen(target), writes()]).toEqual([true, before]);
      await pause(null);
      await runs();

      renew(0);
      await frozen(target);
      await freeze(target); // waits for the last system call
      const last = writes();
      bed.tell({ do: 'deadline', replicaId: 'db', deadlineMs: null });
      await ended;
      expect(writes()).toBe(last);
    });

    it('pauses a shell that is starting a program', async () => {
      const { target } = bed.cgroupVictim(`task-org-fence-${process.pid}`, mount, 'while /bin/true; do :; done');
      for (let i = 0; i < 300; i++) {
        await freeze(target);
        expect(isFrozen(target)).toBe(true);
        thaw(target);
        await new Promise((resolve) => setTimeout(resolve, 1));
      }
    });

    it('the guard freezes without a supervisor, and the next supervisor thaws only on renewal', async () => {
      const { target, boot, runs } = await writer();
      const guard = Number.parseInt(readFileSync(join(openLeaseDir(bed.dataDir), 'guard.pid'), 'utf8'), 10);
      renew(1300);
      await saved();
      boot.process.kill('SIGKILL');
      await frozen(target);
      await bed.gone(guard);
      bed.boot();
      await bed.event('hello');
      await pause(null);
      expect([isFrozen(target), isAlive(target)]).toEqual([true, true]);
      renew(60_000);
      await runs();

      // The engine's unpause could lift a freeze, so now the fence is a kill.
      expect(await pause('engine')).toBeUndefined();
      renew(0);
      await bed.event('killed');
      expect(isAlive(target)).toBe(false);
    });
  });

it.skipIf(lacks('root'))('moves the lease files of version 0.1 out of the data directory', async () => {
  const run = join(bed.dataDir, 'run');
  mkdirSync(run);
  const [victim, oldGuard] = [bed.victim(), bed.victim()];
  const deadlineMs = bed.time.nowMs() + 60_000;
  const replica = {
    copyId: 'db',
    exclusive: true,
    targets: [victim.target],
    deadlineMs,
    registeredAtMs: 0,
    killedAtMs: null,
    condemned: false,
  };
  writeFileSync(
    join(run, 'registry.json'),
    JSON.stringify({ bootId: bootId(), stopAllowanceMs: 1000, copies: [replica] }),
  );
  writeProcessFile(join(run, 'guard.pid'), nameProcess(oldGuard.pid));
  bed.boot();
  expect((await bed.event('hello')).registered).toEqual([['db', deadlineMs]]);
  await oldGuard.ended;
  renew(0);
  await victim.ended;
  expect(readdirSync(run).sort()).toEqual(['agent.pid', 'boot.lock']);
  expect(existsSync(join(openLeaseDir(bed.dataDir), 'registry.json'))).toBe(true);
});

it.skipIf(lacks('root'))('renews a lease while the disk of the data directory is full', async () => {
  const run = join(bed.dataDir, 'run');
  mkdirSync(run);
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=64k', 'tmpfs', run]);
  try {
    bed.boot();
    await bed.event('hello');
    const { target } = bed.victim();
    await bed.lease('db', target, 60_000);
    expect(() => writeFileSync(join(run, 'filler'), Buffer.alloc(128 * 1024))).toThrow(/ENOSPC/);
    const deadlineMs = Math.round(bed.time.nowMs()) + 600_000;
    bed.tell({ do: 'deadline', replicaId: 'db', deadlineMs });
    await saved();
    expect(readFileSync(join(openLeaseDir(bed.dataDir), 'registry.json'), 'utf8')).toContain(`${deadlineMs}`);
    expect(isAlive(target)).toBe(true);
  } finally {
    execFileSync('umount', ['--lazy', run]);
  }
});

it("uses a user's runtime directory only under that user's systemd instance", () => {
  const slice = '0::/user.slice/user-1000.slice';
  expect(runtimeRoots(1000, `${slice}/user@1000.service/app.slice/task-org-peer.service`)).toEqual([
    '/run/task-org',
    '/run/user/1000/task-org',
  ]);
  expect(runtimeRoots(1000, `${slice}/session-3.scope`)).toEqual(['/run/task-org']);
  const [unusable, usable] = [join(bed.dataDir, 'agent.sock'), join(bed.dataDir, 'runtime')];
  expect(openLeaseDir(bed.dataDir, [unusable, usable])).toContain(usable);
  expect(openLeaseDir(bed.dataDir, [unusable])).toBe(join(bed.dataDir, 'run'));
});
