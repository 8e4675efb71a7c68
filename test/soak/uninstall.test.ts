import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Three machines are uninstalled in turn under a client's writes. Standard tools compare each with its state before the peer first
// ran. The tests build on each other.

const HOSTS = [1, 2, 3];
const WAIT_MS = 90_000;
const ADDRESS = '10.157.0.200';
const DIST = dirname(peerProgram());
const MOUNTS = "cut -d' ' -f2,3 /proc/mounts";
const SNAPSHOT = `
processes=$(ps -eo stat=,args=); echo "$processes" | grep -vE '^Z|ps -eo|wget|nsenter' | cut -c5- | sort
${MOUNTS}
ip -o link | cut -d' ' -f2; ip -o address | cut -d' ' -f2-7; ip route show table all | grep -v '^local fe80'; ip rule
nft list tables | grep -v ' raw$'; iptables-save | grep '^-A'
docker ps -a --format '{{.Names}} {{.State}}'; docker network ls --format '{{.Name}}'
ls -d /run/task-org* /run/wireguard/* /dev/shm/* /etc/task-org /opt/task-org /usr/local/bin/task-org* 2>/dev/null
cat /var/lib/mine/file`;
const BYSTANDERS = `mkdir /var/lib/mine && echo mine >/var/lib/mine/file && docker network create mine &&
docker run -d --name taskorg-mine --network mine -v taskorg-mine:/v ${BUSYBOX_IMAGE} sleep 99999 &&
nft add table ip mine && iptables -A INPUT -p tcp --dport 9 -j DROP`;
const LEDGER = `mkdir -p /www/cgi-bin; cd /www; ln -sf /data/log log
printf '#!/bin/sh\\necho $QUERY_STRING >>/data/log && sync /data/log /data && echo && echo stored' >cgi-bin/add
chmod +x cgi-bin/add; trap exit TERM; httpd -f -p 80 & wait`;
const IDLE = { image: BUSYBOX_IMAGE, command: ['sh', '-c', 'trap exit TERM; sleep 9999 & wait'] };
const PROJECT = {
  name: 'shop',
  services: {
    web: { ...IDLE, ports: ['8080:80'], volumes: ['files:/files'], secrets: ['key'] },
    once: { image: BUSYBOX_IMAGE, command: ['true'] },
  },
  volumes: { files: {} },
  secrets: { key: { file: './key' } },
};

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:arping'))('task-org uninstall', { timeout: 300_000 }, () => {
  const prefix = 'tounin';
  const privateDirs = ['/etc', '/var/lib', '/opt', '/usr/local'];
  const lab = createHostLab({
    hosts: 4,
    dir: join(tmpdir(), prefix),
    prefix,
    subnet: '10.157.0.0/24',
    docker: true,
    privateDirs,
  });
  const fleet = fleetOnHosts(lab, () => ['--set', 'allow=/var/lib/mine']);
  const dataDir = `${lab.homeInside}/task-org`;
  const before = new Map<number, string>();
  /** A host starts with the mounts of other tests, and loses them when those tests end. */
  const inherited = new Set<string>();
  const acknowledged: string[] = [];
  let cwd: string;
  let writer: Promise<void> | undefined;
  let isWriting = true;

  const sh = (host: number, script: string) => lab.run(host, ['sh', '-c', script], { cwd, timeoutMs: 200_000 });
  async function taskOrg(host: number, line: string, code = 0, dist = DIST): Promise<string> {
    const command = [process.execPath, join(dist, 'task-org.js'), '--data-dir', dataDir, ...line.split(' ')];
    const result = await lab.exec(host, command, { cwd, input: '', timeoutMs: 200_000 });
    const output = result.stdout + result.stderr;
    expect(result.code, output).toBe(code);
    return output;
  }
  const slotOf = async (task: string) => (await fleet.client(1).request<TaskView>('GET', `/v1/tasks/${task}`)).slots[0];
  const volumes = (host: number) => sh(host, 'docker volume ls -q');
  const snapshot = async (host: number) =>
    (await sh(host, SNAPSHOT.trim()))
      .split('\n')
      .filter((line) => !inherited.has(line))
      .join('\n');
  const killPeer = (host: number) => sh(host, `cd ${dataDir}/run; kill -9 $(cut -d' ' -f1 boot.lock agent.pid)`);

  async function write(): Promise<void> {
    for (let n = 0; isWriting; n++) {
      const { stdout } = await lab.exec(4, ['busybox', 'wget', '-qO-', `http://${ADDRESS}/cgi-bin/add?${n}`], {
        timeoutMs: 3000,
        env: { http_proxy: '' },
      });
      if (stdout.includes('stored')) acknowledged.push(String(n));
      await sleep(200);
    }
  }
  async function expectAllWrites(): Promise<void> {
    const count = acknowledged.length + 3;
    await until('more writes are acknowledged', WAIT_MS, () => acknowledged.length >= count);
    const wanted = [...acknowledged];
    const stored = (await sh(4, `http_proxy= busybox wget -qO- http://${ADDRESS}/log`)).split('\n');
    expect(wanted.filter((n) => !stored.includes(n))).toEqual([]);
  }
  async function gatherOn(host: number): Promise<void> {
    for (const task of ['ledger', 'shop-web']) {
      await until(`${task} runs`, WAIT_MS, async () => (await slotOf(task))?.state === 'running');
      if ((await slotOf(task))?.node !== `node${host}`) await taskOrg(1, `migrate ${task} --to node${host}`);
    }
    await expectAllWrites();
    if (host > 1)
      await until('in sync', WAIT_MS, async () => (await slotOf('ledger'))?.replication?.state === 'in-sync');
  }
  /** Loop devices and cgroups are shared by the hosts, so this host's are noted while the peer runs. */
  async function expectRestored(host: number, uninstall: () => Promise<unknown>): Promise<void> {
    const during = await snapshot(host);
    for (const part of [
      ADDRESS,
      '/mounts/ledger',
      'taskorg_',
      'torgw-',
      'net.sock',
      'taskorg-shop-web',
      'task-org-secrets',
    ])
      expect.soft(during).toContain(part);
    const loops = await sh(host, `grep ' ${dataDir}/mounts/' /proc/mounts | sed 's,^/dev/,/sys/block/,; s, .*,,'`);
    const cgroups = `$(cat ${dataDir}/copies/*/record.json 2>/dev/null | grep -o '/sys/fs/cgroup[^"]*')`;
    const groups = await sh(host, `for dir in ${cgroups}; do echo -n "$(dirname $dir) "; done`);
    const state = () => sh(host, `cat ${loops.trim()}/diskseq ${loops.trim()}/loop/backing_file 2>&1 || true`);
    const attached = await state();
    await uninstall();
    expect.soft(await snapshot(host)).toBe(before.get(host));
    expect.soft(await state()).not.toBe(attached);
    expect.soft(await sh(host, `for dir in ${groups}; do [ ! -e $dir ] || echo $dir; done`)).toBe('');
  }

  beforeAll(async () => {
    cwd = mkdtempSync(join(tmpdir(), `${prefix}-project-`));
    writeFileSync(join(cwd, 'key'), 'secret');
    writeFileSync(join(cwd, 'compose.yaml'), JSON.stringify(PROJECT));
    await lab.up();
    for (const host of [...HOSTS, 4])
      for (const line of (await sh(host, MOUNTS)).split('\n'))
        if ([`${tmpdir()}/`, '/run/netns/'].some((dir) => line.startsWith(dir)) && !line.includes(prefix))
          inherited.add(line);
    for (const host of HOSTS) {
      await lab.loadImage(host, busyboxImage());
      await sh(host, BYSTANDERS);
      before.set(host, await snapshot(host));
    }
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    const ledger = { name: 'ledger', image: BUSYBOX_IMAGE, command: ['sh', '-c', LEDGER], volumes: ['data:/data'] };
    await fleet
      .client(1)
      .request('POST', '/v1/tasks', { ...ledger, replication: 'sync', address: ADDRESS, ports: ['80:80'] });
    await taskOrg(1, 'compose up -d');
    writer = write();
  }, 300_000);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') process.stdout.write(await taskOrg(1, 'ps -a --no-trunc').catch(String));
  });
  afterAll(async () => {
    isWriting = false;
    await writer;
    fleet.close();
    await lab.down();
    rmSync(cwd, { recursive: true, force: true });
  }, 120_000);

  it("removes an ordinary user's stopped service and its process tasks", async () => {
    await sh(4, 'install -d -o nobody /var/lib/user; mkdir /var/lib/mine; touch /var/lib/mine/file');
    const clean = await snapshot(4);
    const user = 'setpriv --reuid nobody --regid nogroup --clear-groups env -u XDG_CONFIG_HOME HOME=/var/lib/user';
    const run = (line: string) => sh(4, `cd /; ${user} ${process.execPath} ${DIST}/task-org.js ${line}`);
    await run('service install --allow-background -- --no-mdns');
    await run(`run --wait --name idle --runtime process -- sh -c 'mkdir -p a/b; chmod 500 a; sleep 7777 & wait'`);
    await sh(4, 'kill -9 $(cut -d" " -f1 /var/lib/user/.task-org/run/boot.lock)');
    expect(await snapshot(4)).toContain('sleep 7777');
    const withoutEngine = `${user} DOCKER_HOST=unix:///var/lib/user/none.sock ${process.execPath} ${DIST}/task-org.js`;
    expect(await sh(4, `${withoutEngine} uninstall -yv 2>&1; echo exit $?; ls /var/lib/user/.task-org`)).toMatch(
      /not checked: .*exit 1.*identity.key/s,
    );
    await run('uninstall --yes --volumes');
    expect.soft(await snapshot(4)).toBe(clean);
    expect.soft(await sh(4, 'find /var/lib/user -path "*task-org*"')).toBe('');
  });

  it('changes nothing while a task fits nowhere else', async () => {
    await gatherOn(3);
    await taskOrg(
      1,
      'run --wait --name pinned --runtime process -v data:/data --backup off --constraint node.name==node3 -- sleep 9999',
    );
    await taskOrg(
      1,
      `run --wait --name reader --constraint node.name==node3 -v /var/lib/mine:/mine -v /var/run/docker.sock:/var/run/docker.sock:ro ${BUSYBOX_IMAGE} sleep 9999`,
    );
    expect(await taskOrg(3, 'uninstall --yes', 1)).toMatch(
      /pinned has no backups.*pinned fits on no other machine.*\n.*--force/,
    );
    expect(await taskOrg(1, 'node ls')).not.toContain('drain');
    expect((await slotOf('ledger'))?.node).toBe('node3');
  });

  it('removes a killed peer with frozen containers, but only with --force', async () => {
    expect(await snapshot(3)).toContain('view.sock');
    await expectRestored(3, async () => {
      await killPeer(3);
      await until(
        'the guard has frozen the ledger',
        WAIT_MS,
        async () => !(await lab.runningContainers(3)).join().includes('ledger'),
      );
      expect(await taskOrg(3, 'uninstall --yes', 1)).toContain('--force');
      const output = await taskOrg(3, 'uninstall --yes --force');
      expect(output).toMatch(/kept: Docker volume taskorg-.*files/);
      await taskOrg(1, /task-org (node rm .+)/.exec(output)?.[1] ?? 'no next step');
    });
    await expectAllWrites();
    await taskOrg(3, 'uninstall --yes --force --volumes');
    expect.soft(await volumes(3)).toBe('taskorg-mine\n');
    expect.soft(await sh(3, `ls -A ${dataDir} 2>/dev/null; cat /var/lib/mine/file`)).toBe('mine\n');
    await taskOrg(1, 'rm --force pinned reader');
  });

  it('moves the tasks of a running member away, and deletes its data', async () => {
    await gatherOn(2);
    await sh(2, 'docker exec $(docker ps -qf name=shop-web) sh -c "echo latest >/files/note"');
    await expectRestored(2, () => taskOrg(2, 'uninstall --yes --volumes'));
    expect.soft(await volumes(2)).toBe('taskorg-mine\n');
    expect.soft(await sh(2, `ls -A ${dataDir} 2>/dev/null || true`)).toBe('');
    await taskOrg(2, 'uninstall --yes --volumes');
    await expectAllWrites();
    expect(await taskOrg(1, 'exec shop-web cat /files/note')).toBe('latest\n');
    expect(await taskOrg(1, 'node ls')).not.toMatch(/node[23]/);
  });

  it('removes the last machine, which goes on with its tasks when it is installed again', async () => {
    await expectRestored(1, () => taskOrg(1, 'uninstall --yes'));
    await taskOrg(1, 'uninstall --yes');
    const release = '/opt/task-org/releases/1';
    await sh(
      1,
      `mkdir -p ${release} && cp -r ${DIST} ${resolve('package.json')} ${release} && ln -s ${resolve('node_modules')} ${release}`,
    );
    await taskOrg(1, 'service install --allow-background -- --name node1', 0, `${release}/dist`);
    await gatherOn(1);
    expect(await taskOrg(1, 'exec shop-web cat /files/note')).toBe('latest\n');
  });

  it('deletes nothing across a mount, and then removes service, program and data of a killed peer', async () => {
    await sh(1, `mkdir -p ${dataDir}/work/mine && mount --bind /var/lib/mine ${dataDir}/work/mine`);
    expect(await taskOrg(1, 'uninstall --yes --volumes', 1)).toContain('work/mine is a mount point');
    await sh(1, `umount ${dataDir}/work/mine; test -x /usr/local/bin/task-org`);
    await expectRestored(1, async () => {
      await killPeer(1);
      await sh(1, `${process.execPath} /opt/task-org/current/dist/task-org.js uninstall --yes --volumes`);
    });
    expect.soft(await volumes(1)).toBe('taskorg-mine\n');
    expect.soft(await sh(1, `ls -A ${dataDir} 2>/dev/null || true`)).toBe('');
  });
});
