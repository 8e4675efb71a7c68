import { spawn } from 'node:child_process';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, expect, test } from 'vitest';
import { killPeer, processesOfPeer } from '#chaos/scenario/processes-of-peer.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { untilLine } from '#test/fixtures/until-line.ts';

const dir = mkdtempSync(join(tmpdir(), 'to-peer-'));
afterAll(() => rmSync(dir, { recursive: true, force: true }));

test.skipIf(lacks('linux'))(
  'killing a peer takes its replicas with it, whatever session they made, and nobody else',
  async () => {
    const log = join(dir, 'log');
    writeFileSync(log, '');
    // a boot whose agent has a replica in a session of its own, and an orphaned guard that works in the data directory
    const replica = `setsid sh -c 'echo replica $$ >>${log}; exec sleep 600' &`;
    const guard = `( cd ${dir}; setsid sh -c 'echo guard $$ >>../${dir.split('/').at(-1)}/log; exec sleep 600' & )`;
    const boot = spawn('sh', ['-c', `${guard}; sh -c "${replica.replaceAll('$', '\\$')} sleep 600" & wait`], {
      detached: true,
      stdio: 'ignore',
      cwd: '/',
    });
    const stranger = spawn('sleep', ['600'], { stdio: 'ignore' });
    try {
      const pidOf = async (name: string): Promise<number> =>
        Number((await untilLine(log, new RegExp(`^${name} \\d+`), 50_000)).line.split(' ')[1]);
      const pids = [boot.pid ?? 0, await pidOf('replica'), await pidOf('guard')];
      expect(processesOfPeer(boot.pid, dir)).toEqual(expect.arrayContaining(pids));
      const died = new Promise((resolve) => boot.once('exit', resolve));
      await killPeer(boot.pid, dir);
      await died;
      expect(processesOfPeer(boot.pid, dir)).toEqual([]);
      expect(existsSync(`/proc/${stranger.pid}`)).toBe(true);
    } finally {
      stranger.kill('SIGKILL');
      await killPeer(boot.pid, dir);
    }
  },
);
