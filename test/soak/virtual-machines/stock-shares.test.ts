import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';
import { run, stockImage, writeFiles } from '#test/fixtures/stock-image.ts';
import { EMULATION_TIMEOUT_MS, SLOW_SETTINGS, StockMachine } from '#test/fixtures/stock-machine.ts';

// Real NFS and SMB, which lab hosts lack. The machine serves both to itself under the name `nas`. What a service wrote is read
// from the servers' own directory. The tests build on each other.

const SWITCH = 'toshares-sw';
const [ADDRESS, GATEWAY] = ['10.93.0.9', '10.93.0.254'];
const PASSWORD = 'open,sesame';
const TIMEOUT_MS = 2 * EMULATION_TIMEOUT_MS;
const PROGRAMS = [
  ...(['program:qemu-system-x86_64', 'program:mmdebstrap', 'program:systemctl'] as const),
  ...(['program:ssh', 'program:dpkg-scanpackages'] as const),
];

const SERVE = `set -e
echo '${ADDRESS} nas' >>/etc/hosts
mkdir -p /srv/nas/auto /srv/nas/plain /srv/nas/smb /mnt/auto /mnt/plain /mnt/smb
echo '/srv/nas ${ADDRESS}(rw,no_root_squash,no_subtree_check)' >/etc/exports
printf '[media]\\npath = /srv/nas/smb\\nread only = no\\nforce user = root\\n' >/etc/samba/smb.conf
printf '[global]\\nserver role = standalone\\n' >>/etc/samba/smb.conf
useradd ann
printf '%s\\n' '${PASSWORD}' '${PASSWORD}' | smbpasswd -sa ann
systemctl stop nmbd
systemctl restart smbd
exportfs -a
echo 'nas:/srv/nas/auto /mnt/auto nfs x-systemd.automount,retry=0 0 0' >>/etc/fstab
systemctl daemon-reload
systemctl start mnt-auto.automount
mount -t nfs nas:/srv/nas/plain /mnt/plain
PASSWD='${PASSWORD}' mount -t cifs -o username=ann //nas/media /mnt/smb`;

/** Each start appends a line to a file on each of its mounts. */
const writer = (name: string, volumes: readonly string[]) => ({
  image: BUSYBOX_IMAGE,
  restart: 'always',
  network_mode: 'none',
  command: ['sh', '-c', `for d in /m/*; do echo start >>$$d/${name}; done; exec sleep 9999`],
  volumes,
});
const PROJECT = {
  name: 'media',
  services: {
    paths: writer('paths', ['/mnt/auto:/m/auto', '/mnt/plain/new:/m/plain', '/mnt/smb:/m/smb']),
    volumes: writer('volumes', ['nfs:/m/nfs', 'smb:/m/smb']),
  },
  volumes: {
    nfs: { driver_opts: { type: 'nfs', o: 'addr=nas,vers=4,noatime', device: ':/srv/nas/plain' } },
    smb: {
      driver_opts: { type: 'cifs', o: `username=ann,password=${PASSWORD.replace(',', ',,')}`, device: '//nas/media' },
    },
  },
};

let dir: string;
let machine: StockMachine;
const eventually = (script: string) =>
  expect.poll(() => machine.sh(`{ ${script}; } 2>&1 || true`), { timeout: EMULATION_TIMEOUT_MS / 2, interval: 3000 });
const compose = (args: string): Promise<string> =>
  machine.sh(`task-org compose -f /usr/local/compose.yaml ${args} 2>&1`);
/** Without the command line, which takes long to start here. */
const api = (path: string): string => `curl -sm 60 --unix-socket /var/lib/task-org/api.sock http://peer/v1/${path}`;
const STARTS = 'cd /srv/nas && cat auto/paths plain/new/paths smb/paths plain/volumes smb/volumes | wc -l';

describe.skipIf(lacks('soak', 'lab', ...PROGRAMS))('NFS and Samba', { timeout: TIMEOUT_MS }, () => {
  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), 'toshares-'));
    const usrLocal = join(dir, 'local');
    const image = await stockImage(['nfs-kernel-server', 'samba', 'cifs-utils']);
    await makeRelease(join(usrLocal, 'release'), { formats: ['tar', 'deb'] });
    await writeFiles(usrLocal, {
      'etc/peer.yaml': `${SLOW_SETTINGS}allow: [/mnt]\nchecks: { disabled: [peer-starved, disk-slow] }\n`,
      'compose.yaml': JSON.stringify(PROJECT),
    });
    writeFileSync(join(usrLocal, 'busybox.tar'), busyboxImage());
    await run('ip', 'netns', 'add', SWITCH);
    await run('ip', '-n', SWITCH, 'link', 'add', 'br0', 'up', 'type', 'bridge');
    await run('ip', '-n', SWITCH, 'address', 'add', `${GATEWAY}/24`, 'dev', 'br0');
    machine = new StockMachine({
      image,
      dir,
      usrLocal,
      hostname: 'stock',
      namespace: SWITCH,
      gateway: GATEWAY,
      address: ADDRESS,
    });
    await machine.start();
    await Promise.all([
      machine.sh(SERVE),
      machine.sh('docker load -i /usr/local/busybox.tar'),
      // Its time limits are too short for the emulator, but the peer starts all the same.
      machine.sh('sh /usr/local/release/install.sh -- --config /usr/local/etc/peer.yaml || true'),
    ]);
  }, 2 * TIMEOUT_MS);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    const script =
      'task-org ps --no-trunc; grep -E "nfs|cifs|autofs" /proc/self/mountinfo; dmesg | tail; journalctl -u task-org-peer -n 40 -o cat';
    console.log(await machine.sh(script).catch(String));
  });
  afterAll(async () => {
    await machine?.destroy();
    await run('ip', 'netns', 'delete', SWITCH).catch(() => undefined);
    rmSync(dir, { recursive: true, force: true });
  });

  it('recognises the host paths, mounts the volumes, and shows the password nowhere', async () => {
    await eventually(api('nodes')).toContain('"condition":"ok"');
    // Here the first automount takes longer than a share may.
    await machine.sh('ls /mnt/auto');
    const plan = await compose('up --dry-run');
    for (const share of ['nas:/srv/nas/auto', 'nas:/srv/nas/plain/new', '//nas/media'])
      expect(plan).toContain(`shared: ${share}, mounted on stock`);
    await compose('up -d');
    await eventually(STARTS).toBe('5');
    const listings = `${api('tasks/media-volumes')}; ${api('events')}; docker inspect $(docker ps -q); cat /proc/self/mountinfo; ps axeww; journalctl -o cat`;
    expect(plan + (await machine.sh(listings))).not.toContain('sesame');
    expect(
      await machine.sh('grep -rls sesame /var/lib/task-org /var/lib/docker/containers /var/lib/docker/volumes || true'),
    ).toBe('');
  });

  it('names a share that hangs, and goes on answering', async () => {
    await machine.sh(
      "nft 'add table ip nas; add chain ip nas in { type filter hook input priority 0; }; add rule ip nas in tcp dport 2049 drop'",
    );
    await eventually(api('tasks/media-paths/why')).toContain(
      'the share nas:/srv/nas/auto at /mnt/auto does not answer',
    );
    await eventually(api('tasks/media-volumes/why')).toContain('the share nas:/srv/nas/plain does not answer');
    await eventually(api('nodes')).toContain('"kind":"share"');
    await machine.sh('nft delete table ip nas');
    await eventually(api('tasks')).toSatisfy(
      (tasks: string) => tasks.includes('"shares"') && !tasks.includes('shareProblems'),
    );
    expect(await machine.sh(STARTS)).toBe('5');
  });

  it('starts nothing on an empty mount point or a failed automount, and starts by itself when they are back', async () => {
    const why = api('tasks/media-paths/why');
    await machine.sh('exportfs -ua; umount -l /mnt/plain /mnt/auto; docker kill $(docker ps -qf name=media-paths)');
    await eventually(why).toContain('nas:/srv/nas/auto is not mounted at /mnt/auto');
    await machine.sh('exportfs -a; systemctl reset-failed; systemctl start mnt-auto.automount');
    await eventually(why).toSatisfy((text: string) => /"now":"[^"]*plain\/new is not mounted/.test(text));
    expect(await machine.sh(`ls -A /mnt/plain; ${STARTS}`)).toBe('5');
    await machine.sh('mount -t nfs nas:/srv/nas/plain /mnt/plain');
    await eventually(STARTS).toBe('8');
  });

  it('unmounts the volumes after down -v, and leaves their files', async () => {
    await compose('down -v -y -t 1');
    await eventually('grep -c task-org-shares /proc/self/mountinfo').toBe('0');
    expect(await machine.sh(STARTS)).toBe('8');
  });
});
