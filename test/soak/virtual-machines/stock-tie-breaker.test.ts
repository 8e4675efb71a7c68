import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { APT_INSTALL } from '#features/cluster/ssh-install/packages.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';
import { run, stockImage, writeFiles } from '#test/fixtures/stock-image.ts';
import { EMULATION_TIMEOUT_MS, SLOW_SETTINGS, StockMachine } from '#test/fixtures/stock-machine.ts';

// A tie-breaker on real NFS and SMB, which lab hosts lack. The machine serves both to two peers. Each peer has its own
// namespaces and its own mounts, and so its own client caches, with their default settings. The tests build on each other.

const SWITCH = 'totie-sw';
const [ADDRESS, GATEWAY] = ['10.94.0.9', '10.94.0.254'];
/** This network exists only inside the machine. */
const LAN = '10.95.0';
const NAS = `${LAN}.254`;
const PEERS = ['node1', 'node2'] as const;
type Peer = (typeof PEERS)[number];
const TIE_BREAKER = 'cluster/tie-breaker';
const WRITES = '/srv/writes';
const TIMEOUT_MS = 2 * EMULATION_TIMEOUT_MS;
const PROGRAMS = ['program:qemu-system-x86_64', 'program:mmdebstrap', 'program:systemctl', 'program:ssh'] as const;
const SETTINGS = `${SLOW_SETTINGS}allow: [/mnt]\nchecks: { disabled: [peer-starved, disk-slow] }\n`;

const SERVE = `set -e
systemctl stop docker.socket docker containerd nmbd
nft flush ruleset
ip link add lan up type bridge
ip address add ${NAS}/24 dev lan
for share in nfs3 nfs4 smb; do mkdir -p /srv/nas/$share /mnt/$share; done
echo '/srv/nas ${LAN}.0/24(rw,no_root_squash,no_subtree_check)' >/etc/exports
printf '[smb]\\npath = /srv/nas/smb\\nread only = no\\n[global]\\nserver role = standalone\\n' >/etc/samba/smb.conf
useradd ann
chown ann /srv/nas/smb
printf 'sesame\\nsesame\\n' | smbpasswd -sa ann
systemctl restart smbd
exportfs -a
install -m 666 /dev/null ${WRITES}`;

/** `ip netns exec` also makes a mount namespace. NFS 4 tells its clients apart by their host names. */
const startPeer = (peer: Peer, args = ''): string => `set -e
ip netns add ${peer}
ip link add ${peer} up master lan type veth peer eth0 netns ${peer}
systemd-run -u ${peer} -p Delegate=yes ip netns exec ${peer} unshare --uts sh -ec '
  hostname ${peer}
  ip link set lo up
  ip link set eth0 up
  ip address add ${LAN}.${PEERS.indexOf(peer) + 1}/24 dev eth0
  mount -t cgroup2 none /sys/fs/cgroup
  mount -t nfs -o vers=3,nolock ${NAS}:/srv/nas/nfs3 /mnt/nfs3
  mount -t nfs -o vers=4 ${NAS}:/srv/nas/nfs4 /mnt/nfs4
  mount -t cifs -o username=ann,password=sesame //${NAS}/smb /mnt/smb
  exec task-org-peer --data-dir /var/lib/${peer} --config /usr/local/etc/peer.yaml --runtime process --no-mdns ${args}'`;

/** All its replicas append their host's name to one local file, so an overlap shows as names that alternate. */
const WRITER = {
  name: 'writer',
  runtime: 'process',
  onPartition: 'stop',
  command: ['sh', '-c', `host=$(hostname); while :; do echo $host >>${WRITES}; sleep 1; done`],
};

/** Here a helper process can take longer to start than it may take to answer. The protocol's own time limits stay. */
function giveHelpersTime(release: string): void {
  const limits = /\b(HANG_MS\d*)=\w+([,;]\s*(?:var\s)?IDLE_MS\d*)=\w+/g;
  const programs = readdirSync(join(release, 'dist')).filter((name) => name.endsWith('.js'));
  let found = 0;
  for (const path of programs.map((name) => join(release, 'dist', name))) {
    const text = readFileSync(path, 'utf8');
    found += text.match(limits)?.length ?? 0;
    writeFileSync(path, text.replace(limits, '$1=60e3$2=120e3'));
  }
  expect(found, 'the limits of the helpers for shares and for stores').toBeGreaterThanOrEqual(2);
}

let dir: string;
let machine: StockMachine;
const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: EMULATION_TIMEOUT_MS, interval: 5000 });

/** The command line would take long to start here. */
async function api(peer: Peer, path: string, method = 'GET', body?: object) {
  const curl = `curl -sSm 400 -X ${method} --unix-socket /var/lib/${peer}/api.sock http://peer/v1/${path}`;
  return JSON.parse(await machine.sh(body ? `${curl} --json '${JSON.stringify(body)}'` : curl));
}

const nodes = async (peer: Peer): Promise<{ name: Peer; role: string }[]> => (await api(peer, 'nodes')).items;
const writers = async (): Promise<string[]> => (await machine.sh(`uniq ${WRITES}`)).split('\n');
const untilBoth = (view: object) =>
  eventually(() => Promise.all(PEERS.map((peer) => api(peer, TIE_BREAKER)))).toMatchObject([view, view]);

async function setUp(path: string): Promise<void> {
  const answer = await api('node1', TIE_BREAKER, 'PUT', { location: { kind: 'directory', path } });
  expect(answer.races ?? 0, JSON.stringify(answer)).toBeGreaterThanOrEqual(20);
  await untilBoth({ state: 'ready', location: answer.location });
}

/** Returns the master, once the task writes there. */
async function writeOnMaster(): Promise<Peer> {
  const master = (await nodes('node1')).find(({ role }) => role === 'master')?.name as Peer;
  if ((await writers()).at(-1) !== master) await api(master, 'tasks/writer/move', 'POST', { slot: 0, to: master });
  await eventually(async () => (await writers()).at(-1)).toBe(master);
  return master;
}

describe.skipIf(lacks('soak', 'lab', ...PROGRAMS))('a tie-breaker on a share', { timeout: TIMEOUT_MS }, () => {
  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), 'totie-'));
    const [usrLocal, release] = [join(dir, 'local'), join(dir, 'release')];
    const image = await stockImage(['nfs-kernel-server', 'samba', 'cifs-utils']);
    await makeRelease(release, { patch: giveHelpersTime });
    await writeFiles(usrLocal, { 'etc/peer.yaml': SETTINGS });
    await run('sh', '-c', 'tar -xf "$0"/*.tar.gz -C "$1" --strip-components=1', release, usrLocal);
    await run('ip', 'netns', 'add', SWITCH);
    await run('ip', '-n', SWITCH, 'link', 'add', 'br0', 'up', 'type', 'bridge');
    await run('ip', '-n', SWITCH, 'address', 'add', `${GATEWAY}/24`, 'dev', 'br0');
    machine = new StockMachine({
      image,
      dir,
      usrLocal,
      hostname: 'nas',
      namespace: SWITCH,
      gateway: GATEWAY,
      address: ADDRESS,
    });
    await machine.start();
    await machine.sh(`${APT_INSTALL} libatomic1`, TIMEOUT_MS);
    await machine.sh(SERVE);
  }, 2 * TIMEOUT_MS);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    const logs = PEERS.map((peer) => `journalctl -u ${peer} -n 40 -o cat`).join('; ');
    console.log(await machine.sh(`uniq -c ${WRITES}; find /srv/nas; dmesg | tail; ${logs}`).catch(String));
  });
  afterAll(async () => {
    await machine?.destroy();
    await run('ip', 'netns', 'delete', SWITCH).catch(() => undefined);
    rmSync(dir, { recursive: true, force: true });
  });

  it('is missing from a new cluster of two', async () => {
    await machine.sh(startPeer('node1'));
    await eventually(() => nodes('node1')).toMatchObject([{ role: 'master', condition: 'ok' }]);
    const { token } = await api('node1', 'tokens', 'POST', {});
    expect(await api('node1', 'tasks', 'POST', WRITER)).not.toHaveProperty('error');
    await machine.sh(startPeer('node2', `--join ${token}`));
    await eventually(() => nodes('node2')).toMatchObject([{ condition: 'ok' }, { condition: 'ok' }]);
    await eventually(writers).toEqual(['node1']);
    await untilBoth({ state: 'none' });
  });

  it.each(['smb', 'nfs4'])('on %s, moves a task from a master that is cut off, and pairs again', async (share) => {
    await setUp(`/mnt/${share}`);
    const master = await writeOnMaster();
    const other = master === 'node1' ? 'node2' : 'node1';
    const expected = [...(await writers()), other];
    await machine.sh(`ip link set ${master} nomaster`);
    try {
      await eventually(() => api(other, TIE_BREAKER)).toMatchObject({ state: 'alone' });
      await eventually(writers).toEqual(expected);
      expect(await machine.sh(`ls /srv/nas/${share}/*`)).toContain('.claim');
    } finally {
      await machine.sh(`ip link set ${master} master lan`);
    }
    await untilBoth({ state: 'ready' });
    expect(await writers()).toEqual(expected);
  });

  it('reports a share that hangs, while the API answers and the task goes on', async () => {
    const before = await writers();
    await machine.sh(
      "nft 'add table ip nas; add chain ip nas in { type filter hook input priority 0; }; add rule ip nas in tcp dport 2049 drop'",
    );
    try {
      await untilBoth({ state: 'failing', message: expect.stringContaining('does not answer') });
      await machine.sh(`: >${WRITES}`);
      await eventually(writers).toEqual(before.slice(-1));
    } finally {
      await machine.sh('nft delete table ip nas');
    }
    await untilBoth({ state: 'ready' });
  });

  it('accepts NFS 3', () => setUp('/mnt/nfs3'));
});
