import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { sshMachine } from '#features/cluster/ssh-install/ssh-machine.ts';

/** A host that has the built release and no peer. Its `ssh` runs the script here, as an ordinary user's in a temporary home. */
function newHost() {
  const home = mkdtempSync(join(tmpdir(), 'ssh-machine-'));
  const release = join(home, '.local/share/task-org/releases/1');
  mkdirSync(release, { recursive: true });
  symlinkSync(process.execPath, join(release, 'node'));
  symlinkSync(dirname(peerProgram()), join(release, 'dist'));
  const ssh = `for script; do :; done; HOME=${home} exec sh -c "$script"`;
  for (const [name, script] of Object.entries({ ssh, id: 'echo 1000' }))
    writeFileSync(join(home, name), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  vi.stubEnv('PATH', `${home}:${process.env.PATH}`);
  onTestFinished(() => {
    vi.unstubAllEnvs();
    rmSync(home, { recursive: true });
  });
  return sshMachine({ host: 'new', dataDir: join(home, 'data') }, { id: '1' } as never, undefined, () => {});
}

it('reads the status of a host without a peer, although the command exits with 1', async () => {
  expect(await newHost().status()).toMatchObject({ running: false });
});

it('fails with the reason if a query has no answer', async () => {
  await expect(newHost().query('network', 'status', '--format', 'json')).rejects.toThrow(/peer/);
});
