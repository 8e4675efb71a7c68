import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it } from 'vitest';
import { launchReplica, launchWithoutFork, readExit } from '../../src/adapters/process/launcher.ts';
import { Machine } from '../contract/runtime-process-bed.ts';

let m: Machine;
beforeEach(() => {
  m = new Machine();
});
afterEach(() => m.dispose());

const optionsOf = (script: string) => ({
  argv: ['/bin/sh', '-c', script, 'a b', 'ü'],
  cwd: m.dataDir,
  env: { PATH: '/usr/bin:/bin', LONG: 'é'.repeat(60_000) },
  uid: null,
  gid: null,
  oomScore: 500,
});

it('gives a command the same surroundings with and without a fork', async () => {
  const stdinFile = join(m.dataDir, 'input');
  writeFileSync(stdinFile, 'input\n');
  const script = `cat; pwd; echo "$0|$1"; env | sort | cksum; ls /proc/self/fd; cat /proc/self/oom_score_adj; nice
    grep -E '^Sig(Blk|Ign)' /proc/self/status; [ "$(cut -d' ' -f6 /proc/self/stat)" = $PPID ] && exit 3`;
  const outputs: string[] = [];
  for (const launch of [launchReplica, launchWithoutFork]) {
    writeFileSync(join(m.dataDir, 'stdout.log'), '');
    const launched = await launch(m.dataDir, { ...optionsOf(script), stdinFile });
    expect(readExit(m.dataDir).begun).toBe(false);
    launched?.open();
    await launched?.exited;
    expect(readExit(m.dataDir)).toEqual({ begun: true, code: 3 });
    outputs.push(readFileSync(join(m.dataDir, 'stdout.log'), 'utf8'));
  }
  expect(outputs[1]).toBe(outputs[0]);
});

it('leaves no descriptor and no zombie after a failed start or a launcher that is killed at its gate', async () => {
  const options = optionsOf('true');
  const kill = async (): Promise<void> => {
    const launched = await launchWithoutFork(m.dataDir, options);
    if (launched === undefined) throw new Error('posix_spawn was not used');
    process.kill(launched.pid, 'SIGKILL');
    await launched.exited;
    expect(existsSync(`/proc/${launched.pid}`)).toBe(false);
  };
  await kill();
  const before = readdirSync('/proc/self/fd').length;
  await kill();
  for (const change of [{ cwd: '/missing' }, { argv: ['/bin/true\0x'] }, { uid: 1 }])
    expect(await launchWithoutFork(m.dataDir, { ...options, ...change })).toBeUndefined();
  expect(readdirSync('/proc/self/fd')).toHaveLength(before);
});
