import { execFileSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { NEEDRESTART_FILE } from '#features/cluster/local-install/unit.ts';
import { LIBATOMIC, PACKAGES } from '#features/cluster/ssh-install/packages.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';
import { scratchMachine } from '#test/fixtures/scratch-machine.ts';

// install.sh and the package's scripts, without systemd. stock-machine.test.ts runs them with it.

const TIMEOUT_MS = 600_000;
const PEER = '-- --runtime process --no-mdns --label zone=attic';
const install = (release: string, args = ''): string => `sh /mnt/${release}/install.sh --allow-background ${args}`;
const SERVE = 'busybox httpd -p 127.0.0.1:8000 -h';
const PEER_PID = "cut -d ' ' -f 1 /var/lib/task-org/run/boot.lock";
const INSTALLED =
  "find /opt /etc /usr/local /usr/lib /var/lib /tmp -maxdepth 2 -name '*task-org*' -o -path '/tmp/tmp.*'";
const TOOLS = Object.keys(PACKAGES)
  .filter((name) => name !== LIBATOMIC)
  .map((name) => `program:${name}` as const);

let dir: string;

async function machine() {
  const sh = await scratchMachine(dir);
  return {
    async ok(script: string): Promise<string> {
      const { code, output } = await sh(script);
      expect(code, `${script}\n${output}`).toBe(0);
      return output;
    },
    async fails(script: string): Promise<string> {
      const { code, output } = await sh(script);
      expect(code, `${script}\n${output}`).not.toBe(0);
      return output;
    },
  };
}

describe.skipIf(lacks('soak', 'root', 'program:apt-get', 'program:busybox', 'program:curl', ...TOOLS))(
  'install.sh',
  { timeout: TIMEOUT_MS },
  () => {
    beforeAll(async () => {
      dir = mkdtempSync(join(tmpdir(), 'to-releases-'));
      await makeRelease(join(dir, 'old'), { version: '1.0.0', formats: ['tar', 'deb'] });
      await makeRelease(join(dir, 'new'), { version: '1.0.1', formats: ['tar', 'deb'] });
      const patch = (release: string) => writeFileSync(join(release, 'dist/task-org-peer.js'), 'process.exit(1)');
      await makeRelease(join(dir, 'broken'), { version: '1.0.2', formats: ['deb'], patch });
      chmodSync(dir, 0o755);
    }, TIMEOUT_MS);
    afterAll(() => rmSync(dir, { recursive: true, force: true }));

    it('changes nothing after a broken download', async () => {
      const { ok, fails } = await machine();
      await ok(`cp -r /mnt/old /run/release && truncate -s -1 /run/release/task-org* && ${SERVE} /run/release`);
      for (const source of ['/run/release', 'http://127.0.0.1:8000/', '/run/release/task-org-1.0.0-linux-*.tar.gz'])
        expect(await fails(install('old', source))).toContain('does not match its checksum');
      await ok('rm /run/release/task-org*');
      expect(await fails(install('old', 'http://127.0.0.1:8000'))).toContain('cannot read');
      expect(await fails(install('old', '/run/release'))).toContain('does not offer');
      await fails('head -c -2 /mnt/old/install.sh | sh -s -- --allow-background /mnt/old');
      expect(await ok(INSTALLED)).toBe('');
    });

    it('installs the .deb, keeps the peer at a second run, upgrades it, and keeps the data at a purge', async () => {
      const { ok } = await machine();
      expect(await ok(install('old', PEER))).toContain('task-org 1.0.0 is running');
      const pid = await ok(PEER_PID);
      await ok(install('old'));
      await ok(install('old', PEER));
      expect(await ok(PEER_PID)).toBe(pid);

      await ok('task-org run --wait --runtime process --name nap -- sleep 6000');
      const task = await ok('pgrep -xf "sleep 6000"');
      await ok('apt-get install -y --no-install-recommends /mnt/new/*.deb');
      expect(await ok('curl -s --unix-socket /var/lib/task-org/api.sock peer/v1/version')).toContain('"1.0.1-');
      expect(await ok('task-org node inspect $(hostname)')).toContain('attic');
      expect(await ok('pgrep -xf "sleep 6000"; dpkg --verify task-org')).toBe(task);

      await ok(`grep -q override_rc ${NEEDRESTART_FILE}`);

      await ok('mkdir -p /opt/task-org/releases/tried && apt-get purge -y task-org');
      await ok(`test ! -e ${NEEDRESTART_FILE}`);
      expect(await ok('pgrep -f "^sleep 6000|^/usr/lib/task-org" || true')).toBe('');
      expect(await ok(INSTALLED)).toBe('/var/lib/task-org');
      await ok('test -e /var/lib/task-org/cluster.json');
    });

    it('leaves the package configured if the new peer does not start, and says so', async () => {
      const { ok, fails } = await machine();
      await ok(install('old', PEER));
      expect(await fails(install('broken'))).toContain('its peer did not start');
      expect(await ok('dpkg -s task-org')).toMatch(/^Status: install ok installed$.*^Version: 1\.0\.2$/ms);
      await ok('apt-get install -y --no-install-recommends --allow-downgrades /mnt/old/*.deb');
      await ok(install('old'));
    });

    it('installs the tarball, stays with it, and is not disturbed by the removal of a .deb', async () => {
      const { ok } = await machine();
      await ok('apt-get install -y --no-install-recommends /mnt/old/*.deb && apt-get remove -y task-org');
      await ok(install('old', `/mnt/old/*.tar.gz ${PEER}`));
      expect(await ok(install('new'))).toContain('.tar.gz');
      const pid = await ok(PEER_PID);
      await ok(`dpkg --purge task-org && task-org service update && grep -q override_rc ${NEEDRESTART_FILE}`);
      expect(await ok('/usr/local/bin/task-org --version')).toBe('1.0.1');
      expect(await ok(`task-org node inspect $(hostname) && kill -0 ${pid}`)).toContain('attic');
      await ok(`task-org service uninstall && test ! -e ${NEEDRESTART_FILE}`);
    });

    it('joins when piped to sh, with the options that it has and the token on no command line', async () => {
      const { ok } = await machine();
      const asUser = 'setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=/run/home';
      await ok(`install -d -o 65534 /run/home && ${SERVE} /mnt/old`);
      const founder = `${PEER} --name founder --listen /ip4/127.0.0.1/tcp/7520`;
      expect(await ok(`${asUser} ${install('old', `--user ${founder}`)}`)).toContain('add /run/home/.local/bin');
      await ok(`${asUser} /run/home/.local/bin/task-org token | grep -o 'torg1_[^ ]*' | head -n 1 >/run/token`);
      await ok(install('old', `${PEER} --name joiner`));

      // The script calls this one after it has replaced itself.
      const spy = '#!/bin/sh\ncat /proc/[0-9]*/cmdline >/run/seen\nexec /usr/bin/dpkg-query "$@"';
      await ok(`printf '%s\n' '${spy}' >/usr/local/bin/dpkg-query && chmod +x /usr/local/bin/dpkg-query`);
      const url = 'http://127.0.0.1:8000';
      await ok(`curl -s ${url}/install.sh | sh -s -- --allow-background --join $(cat /run/token) ${url}`);
      expect(await ok('grep -ac -- --allow-background /run/seen; grep -acFf /run/token /run/seen || true')).toMatch(
        /^[1-9]\d*\n0$/,
      );
      expect(await ok('task-org node ls')).toMatch(/founder.*joiner|joiner.*founder/s);
    });

    it.skipIf(lacks('program:lintian'))('has a package in which lintian finds no unexplained error', () => {
      const script = 'lintian --allow-root --fail-on error old/*.deb';
      expect(execFileSync('sh', ['-c', script], { cwd: dir, encoding: 'utf8' })).not.toMatch(/^E:/m);
    });
  },
);
