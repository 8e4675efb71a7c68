import { spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { packageNotice } from '../../config/tooling/release-licenses.ts';
import { PACKAGES } from '#features/cluster/ssh-install/packages.ts';

// What install.sh refuses before it reads a release. test/soak/install-script.test.ts installs with it.

const SCRIPT = readFileSync('config/tooling/release-files/install.sh', 'utf8');
const MACHINE = { KERNEL: 'Linux', CPU: 'aarch64', LIBC: 'glibc 2.36', BITS: '64', USER_ID: '0', SYSTEMD: 'true' };
/** Shell functions take precedence over programs. */
const FAKES = `uname() { if [ "$1" = -s ]; then echo $KERNEL; else echo $CPU; fi; }
getconf() { if [ "$1" = LONG_BIT ]; then echo $BITS; else [ -n "$LIBC" ] && echo $LIBC; fi; }
id() { echo $USER_ID; }
systemctl() { $SYSTEMD; }
`;

function scratch(): string {
  const dir = mkdtempSync(join(tmpdir(), 'to-install-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  return dir;
}

const piped = (script: string, args: readonly string[], machine = {}) =>
  spawnSync('sh', ['-s', '--', ...args], {
    input: FAKES + script,
    env: { PATH: process.env.PATH, HOME: scratch(), ...MACHINE, ...machine },
    encoding: 'utf8',
  });

it.each([
  [{ KERNEL: 'Darwin' }, 'for Linux, not Darwin'],
  [{ CPU: 'armv7l' }, '32-bit ARM is not supported'],
  [{ BITS: '32' }, 'the programs of this system are 32-bit'],
  [{ CPU: 'riscv64' }, 'not riscv64'],
  [{ LIBC: '' }, 'such as musl'],
  [{ LIBC: 'glibc 2.9' }, 'glibc 2.28 or newer'],
  [{ USER_ID: '1000' }, 'needs root'],
  [{ SYSTEMD: 'false' }, 'systemd is not running'],
])('refuses a machine with %o', (machine, message) => {
  expect(piped(SCRIPT, [scratch()], machine)).toMatchObject({ status: 1, stderr: expect.stringContaining(message) });
});

it.each([
  [[], 'needs a SOURCE'],
  [['a', 'b'], 'more than one SOURCE'],
  [['--join'], '--join needs a value'],
  [['--join', 'torg1_a', 'rest'], 'paste the token as one line'],
  [['--join', 'TOKEN'], 'not a join token'],
  [['--join=torg1_a', '--', '--join', 'torg1_b'], 'more than one join token'],
  [['--witness'], 'options of the peer follow --'],
])('refuses the arguments %o', (args, message) => {
  expect(piped(SCRIPT, args)).toMatchObject({ status: 1, stderr: expect.stringContaining(message) });
});

it('runs nothing of a truncated script', () => {
  expect(piped(SCRIPT, ['--help']).stdout).toContain('Usage');
  for (const end of [SCRIPT.indexOf('\nself='), SCRIPT.lastIndexOf('}')])
    expect(piped(SCRIPT.slice(0, end), ['--help'])).toMatchObject({ status: 2, stdout: '' });
});

it.each(['apt-get', 'dnf', 'zypper', 'pacman'] as const)('asks %s for the same tools as cluster up', (manager) => {
  const tools = /^install_tools\(\) \{.*?^\}/ms.exec(SCRIPT)?.[0];
  const script = `has() { false; }; install_packages() { echo "$@"; }; manager=${manager}\n${tools}\ninstall_tools`;
  const names = Object.values(PACKAGES).map((byManager) => byManager[manager] ?? byManager['apt-get']);
  expect(piped(script, []).stdout).toBe(`${names.join(' ')}\n`);
});

it('names the package to install when Node lacks libatomic', () => {
  const functions = ['fail', 'check_program'].map(
    (name) => new RegExp(`^${name}\\(\\) \\{.*?^\\}`, 'ms').exec(SCRIPT)?.[0],
  );
  const program = 'node() { echo "node: error while loading shared libraries: libatomic.so.1" >&2; return 127; }';
  const { status, stderr } = piped([...functions, program, 'check_program node'].join('\n'), []);
  expect(status).toBe(1);
  expect(stderr).toContain('install the package libatomic1');
});

it.each([undefined, 'UNLICENSED', '(MIT AND GPL-3.0-only)', '(GPL-2.0 OR GPL-3.0)'])(
  'a release bundles no package licensed %s',
  (license) => {
    const dir = scratch();
    writeFileSync(join(dir, 'package.json'), JSON.stringify({ name: 'other', version: '1.0.0', license }));
    expect(() => packageNotice(dir)).toThrow('other 1.0.0 has no known licence');
  },
);

it('a release may bundle a package that offers a known licence as an alternative', () => {
  expect(packageNotice('node_modules/node-forge')).toContain('(BSD-3-Clause OR GPL-2.0)');
});
