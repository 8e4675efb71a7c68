import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { checkTools } from '#features/cluster/local-install/service.ts';
import { findMissingScript, parseMissing } from '#features/cluster/ssh-install/packages.ts';

/** A host whose PATH has only fake programs, so that no real package manager can run. */
function fakeHost(osRelease: string, programs: readonly string[], system = 'Linux') {
  const dir = mkdtempSync(join(tmpdir(), 'packages-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const add = (name: string, body: string) => writeFileSync(join(dir, name), `#!/bin/sh\n${body}\n`, { mode: 0o755 });
  add('id', 'echo 0');
  add('uname', `echo ${system}`);
  for (const name of programs) add(name, `echo ${name} "$@"; [ "$1" != update ]`);
  writeFileSync(join(dir, 'os-release'), osRelease);
  const sh = (script: string) => execFileSync('/bin/sh', ['-ec', script], { env: { PATH: dir }, encoding: 'utf8' });
  return { sh, missing: parseMissing(sh(findMissingScript(join(dir, 'os-release'))).trim()) };
}
const PRESENT = ['nft', 'nsenter', 'modprobe', 'wg', 'mkfs.ext4', 'bwrap', 'apt-get', 'dnf', 'zypper', 'pacman'];

it.each([
  ['ID=ubuntu\nID_LIKE=debian', /^apt-get update\napt-get install -y .* iproute2 conntrack iputils-arping\n$/],
  ['ID="rocky"\nID_LIKE="rhel centos fedora"', /^dnf install -y iproute conntrack-tools iputils\n$/],
  ['ID="opensuse-leap"\nID_LIKE="suse opensuse"', /^zypper --non-interactive .* iproute2 conntrack-tools iputils\n$/],
  ['ID=arch', /^pacman -S --needed --noconfirm iproute2 conntrack-tools iputils\n$/],
])('installs only what is missing on %j', (osRelease, commands) => {
  const { sh, missing } = fakeHost(osRelease, PRESENT);
  expect('script' in missing.install && sh(missing.install.script)).toMatch(commands);
});

it('asks for libatomic where ldconfig does not list it', () => {
  expect(fakeHost('ID=debian', ['ldconfig']).missing.names).toContain('libatomic1');
  expect(fakeHost('ID=fedora', ['ldconfig']).missing.names).toContain('libatomic');
  expect(fakeHost('ID=alpine', []).missing.names).not.toContain('libatomic1');
});

it('covers the packages that doctor and the manual ask for', () => {
  const listed = /^apt-get install (.+)$/m.exec(readFileSync('docs/network.md', 'utf8'))?.[1]?.split(' ') ?? [''];
  const asked = checkTools('/nonexistent').map(({ remedy }) => remedy?.split(' ').at(-1));
  expect(fakeHost('ID=debian', []).missing.names).toEqual(expect.arrayContaining([...listed, ...asked]));
});

it('offers nothing on another system, or for a program that it did not ask about', () => {
  expect(fakeHost('', [], 'Darwin').missing.names).toEqual([]);
  expect(parseMissing('Linux|0|debian| other constructor').names).toEqual([]);
  expect(() => parseMissing('logout')).toThrow('cannot tell which packages');
});
