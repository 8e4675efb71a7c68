import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { commandLine, signalPid } from '#chaos/scenario/hosts/processes.ts';
import { isAgentCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { importBusybox } from '#test/fixtures/images.ts';
import { isPeerCommand } from '#test/fixtures/peer-processes.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// What a test stack has on its machine, and that all of it goes however the test stack ends. The real stacks run on the first host,
// and the test stacks on the third.

const HOSTS = [1, 2, 3];
const MACHINE = 3;
const IMAGE = 'taskorg-test/stateful:1';
/** A cluster chooses one of twelve /14 ranges. Its containers get the second /16 of that, and new addresses at each start. */
const CONTAINER_NETWORKS = Array.from({ length: 12 }, (_, i) => 193 + 4 * i);
/** A container's address, interface and MAC address. */
const OF_CONTAINER = [
  `10[.](${CONTAINER_NETWORKS.join('|')})[.][0-9]+[.][0-9]+`,
  'veth[0-9a-f]{7}',
  '([0-9a-f]{2}:){5}[0-9a-f]{2}',
];
const WAIT = { timeout: 60_000, interval: 500 };

const service = (more: object, node = 'node1') => ({
  ...{ image: IMAGE, command: ['sleep', '1000000'], init: true, restart: 'always' },
  healthcheck: { test: 'true', interval: '1s' },
  deploy: { placement: { constraints: [`node.name==${node}`] } },
  ...more,
});

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:nft', 'program:conntrack'))(
  'the machine of a test stack',
  { timeout: 300_000 },
  () => {
    const lab = createHostLab({
      ...{ hosts: HOSTS.length, dir: join(tmpdir(), 'tocpm'), prefix: 'tocpm' },
      ...{ subnet: '10.171.143.0/24', docker: true, disks: { sizeBytes: () => 3 * 2 ** 30 } },
    });
    const cluster = new OurCluster(lab, HOSTS);
    const [home, dataDir] = [lab.homeInside, `${lab.homeInside}/task-org`];
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js'), '--data-dir', dataDir];
    const taskOrg = (...args: string[]) => lab.run(1, [...program, ...args], { timeoutMs: 200_000 });
    const onMachine = (script: string) => lab.run(MACHINE, ['sh', '-c', script]);
    const inside = async (stack: string, name: string, script: string) =>
      (await taskOrg('compose', '-p', stack, 'exec', '-T', name, 'sh', '-c', script)).trim();
    const begin = async (stack: string, ...args: string[]): Promise<string> =>
      JSON.parse(await taskOrg('try', stack, '--on', 'node3', '--format', 'json', ...args)).name;
    let before: Record<string, string[]>;
    let photoSum: string;

    async function up(name: string, project: object, ...args: string[]): Promise<void> {
      mkdirSync(join(lab.paths(1).home, name, 'site'), { recursive: true });
      writeFileSync(join(lab.paths(1).home, name, 'site/index.html'), 'from the project');
      writeFileSync(join(lab.paths(1).home, name, 'compose.yaml'), JSON.stringify(project));
      await taskOrg('compose', '-f', `${home}/${name}/compose.yaml`, 'up', '--wait', ...args);
    }

    /** Without what changes by itself: chunks, logs, the store's files and the addresses of containers. */
    async function inventory(): Promise<Record<string, string[]>> {
      const skipped = 'chunks trees db votes images logs telemetry replicated mounts data scratch'.split(' ');
      const scripts = {
        containers: "docker ps -a --format '{{.Names}}'",
        volumes: 'docker volume ls -q',
        networks: "docker network ls --format '{{.Name}}'",
        mounts: "cut -d' ' -f5 /proc/self/mountinfo | grep -e ^/var/lib/ -e ^/run/ | grep -v -e /overlay -e /netns/",
        rules: `nft -s list ruleset | sed -E 's/${OF_CONTAINER.join('|')}/CONTAINER/g'`,
        links: 'find /var/lib/docker/task-org-subpaths-* -mindepth 1 2>/dev/null || true',
        files: `cd ${dataDir} && find . ${skipped.map((name) => `-path ./${name} -prune -o`).join(' ')} -print | grep -e copy -e copies/ -e volumes/ -e work/ || true`,
        outside: `cd ${home}/outside && find media -printf '%p %s %T@\\n'`,
      };
      const found = Object.entries(scripts).map(async ([what, script]) => [
        what,
        (await onMachine(script)).split('\n').sort(),
      ]);
      const servers = lab
        .pids(MACHINE)
        .filter((pid) => commandLine(pid).some((word) => word.includes('snapshot-server')));
      return { ...Object.fromEntries(await Promise.all(found)), servers: servers.map(String) };
    }

    async function expectNothingLeft(): Promise<void> {
      await expect.poll(() => taskOrg('try', '--format', 'json'), WAIT).toBe('');
      await expect.poll(inventory, WAIT).toEqual(before);
    }

    const tracesOfTestStacks = (found: Record<string, string[]>): string[] =>
      Object.values(found)
        .flat()
        .filter((line) => /-copy-|stack-copies/.test(line));

    async function expectAlbum(testStack: string): Promise<void> {
      expect(await inside(testStack, 'web', 'cat /uploads/note /state/owner /site/index.html')).toBe(
        'note\nweb\nfrom the project',
      );
      expect(await inside(testStack, 'worker', 'cat /uploads/note /state/owner')).toBe('note\nworker');
      expect(await inside(testStack, 'worker', 'md5sum /photos/2024/1.jpg')).toBe(photoSum);
      expect(await onMachine('cat /proc/self/mountinfo')).toMatch(
        new RegExp(`${testStack}/data/volumes/\\S+photos .* overlay `),
      );
    }

    const signalPeer = (matches: typeof isPeerCommand, signal: NodeJS.Signals): void => {
      for (const pid of lab.pids(MACHINE)) if (matches(commandLine(pid))) signalPid(pid, signal);
    };
    const peerPids = (): number[] => lab.pids(MACHINE).filter((pid) => isPeerCommand(commandLine(pid)));

    beforeAll(async () => {
      await lab.up();
      for (const host of HOSTS) {
        await importBusybox(lab.socketPath(host), IMAGE, 'VOLUME /state');
        await lab.run(host, [
          'sh',
          '-c',
          `mkdir -p ${home}/outside/vault ${home}/outside/media/films && echo 1 > ${home}/outside/media/films/one && sync`,
        ]);
      }
      await cluster.form();
      await taskOrg('allow', '--all', `${home}/outside`);
      const services = {
        web: service({ volumes: ['uploads:/uploads', './site:/site'] }),
        worker: service({
          volumes: [
            'uploads:/uploads',
            'photos:/photos',
            { type: 'volume', source: 'photos', target: '/year', volume: { subpath: '2024' } },
          ],
        }),
      };
      await up('album', { services, volumes: { uploads: {}, photos: {} } }, '--replication', 'sync');
      await inside('album', 'web', 'echo note > /uploads/note; echo web > /state/owner');
      photoSum = await inside(
        'album',
        'worker',
        'echo worker > /state/owner; for i in 1 2 3 4 5; do head -c 20000000 /dev/urandom > /photos/2024/$i.jpg; done; md5sum /photos/2024/1.jpg',
      );
      const plain = {
        web: service({ volumes: ['pages:/pages'] }),
        editor: service({
          volumes: ['pages:/pages'],
          depends_on: { setup: { condition: 'service_completed_successfully' } },
        }),
        setup: service({ command: ['true'], restart: 'no', healthcheck: { disable: true } }),
      };
      await up('wiki', { services: plain, volumes: { pages: {} } }, '--replication', 'none');
      await inside('wiki', 'web', 'echo page > /pages/one');
      const media = {
        library: service({ volumes: [`${home}/outside/media:/media`] }, 'node3'),
        player: service({ volumes: [`${home}/outside/media/films:/films:ro`] }, 'node3'),
      };
      await up('media', { services: media }, '--replication', 'none');
      for (const stack of ['album', 'wiki']) await taskOrg('backup', 'now', '--stack', stack);
      before = await inventory();
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['ps -a', 'try']) report(await taskOrg(...args.split(' ')).catch(String));
      report(readFileSync(join(lab.paths(MACHINE).log, 'task-org-peer'), 'utf8').slice(-6000));
    });
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    it("starts a replicated group from its backup, keeps the test stack's changes, and leaves nothing at its end", async () => {
      const testStack = await begin('album');
      await expectAlbum(testStack);
      await inside(
        testStack,
        'worker',
        'echo changed > /uploads/note; rm /year/1.jpg; echo new > /photos/new; echo copy > /state/owner',
      );
      await inside(testStack, 'web', 'echo edited > /site/index.html');
      await taskOrg('compose', '-p', testStack, 'restart');
      const changes = 'cat /uploads/note /photos/new /state/owner; ls /year';
      await expect
        .poll(() => inside(testStack, 'worker', changes), WAIT)
        .toBe('changed\nnew\ncopy\n2.jpg\n3.jpg\n4.jpg\n5.jpg');
      expect(await inside('album', 'web', 'cat /uploads/note /site/index.html')).toBe('note\nfrom the project');
      expect(await taskOrg('df')).toMatch(/node3 .* it deletes test stacks/);
      expect(await inventory()).not.toEqual(before);
      await taskOrg('try', '--rm', testStack);
      await expectNothingLeft();
    });

    it('starts a group without replication, and leaves nothing when it expires', async () => {
      const testStack = await begin('wiki', '--for', '45s');
      expect(await inside(testStack, 'editor', 'cat /pages/one')).toBe('page');
      await expect.poll(() => taskOrg('events'), WAIT).toContain(`${testStack} of stack wiki has ended`);
      await expectNothingLeft();
    });

    it('gives host paths one private layer', async () => {
      const testStack = await begin('media');
      await inside(testStack, 'library', 'echo 2 > /media/films/two; rm /media/films/one');
      expect(await inside(testStack, 'player', 'ls /films; touch /films/three 2>&1; true')).toMatch(
        /^two\n.*Read-only/,
      );
      expect(await inside('media', 'player', 'ls /films')).toBe('one');
      await taskOrg('compose', '-p', testStack, 'down');
      await expectNothingLeft();
    });

    it('starts from an off-site snapshot', async () => {
      await taskOrg(
        'offsite',
        'add',
        'vault',
        `${home}/outside/vault`,
        '--node',
        'node1',
        '--key-file',
        `${home}/vault.key`,
      );
      await taskOrg('offsite', 'now', 'vault');
      await expectAlbum(await begin('album', '--offsite'));
      await taskOrg('try', '--rm', 'album');
      await expectNothingLeft();
    });

    it('fails the check of a snapshot that is damaged at its target', async () => {
      await lab.run(1, ['sh', '-c', `find ${home}/outside/vault -type f -size +1M -delete`]);
      const result = await lab.exec(1, [...program, 'try', 'album', '--check', '--offsite', '--on', 'node3'], {
        timeoutMs: 200_000,
      });
      expect(result).toMatchObject({ code: 1, stdout: expect.stringContaining('damaged or missing') });
      await expectNothingLeft();
    });

    it('ends a test stack that keeps writing before the disk is full', async () => {
      const testStack = await begin('album');
      const write = 'i=0; while dd if=/dev/zero of=/uploads/$i bs=1M count=20; do i=$((i+1)); sleep 0.1; done';
      await inside(testStack, 'web', write).catch(() => {});
      await expectNothingLeft();
      const events = await taskOrg('events');
      expect(events).toContain(`${testStack} of stack album has ended: node3 needs its disk space`);
      expect(events).not.toContain('disk is full');
    });

    it('leaves nothing after its machine was drained', async () => {
      const testStack = await begin('album');
      await taskOrg('node', 'drain', '--detach', 'node3');
      await expect
        .poll(() => taskOrg('events'), WAIT)
        .toContain(`${testStack} of stack album has ended: node3 is being drained`);
      await taskOrg('node', 'undrain', 'node3');
      await expectNothingLeft();
    });

    it('leaves nothing after its agent was killed', async () => {
      await begin('album');
      signalPeer(isAgentCommand, 'SIGKILL');
      await expectNothingLeft();
    });

    it('leaves nothing after its peer was killed', async () => {
      await begin('album');
      signalPeer(isPeerCommand, 'SIGKILL');
      await expect.poll(peerPids, WAIT).toEqual([]);
      await cluster.revivePeer(MACHINE);
      await expectNothingLeft();
    });

    it('has no data of the test stack while its peer is stopped', async () => {
      await begin('album');
      signalPeer((words) => isPeerCommand(words) && !isAgentCommand(words), 'SIGTERM');
      await expect.poll(peerPids, WAIT).toEqual([]);
      // A stopped peer leaves its firewall as it is, for the tasks that keep running. The rules must go when it is back.
      const { rules: _, ...found } = await inventory();
      expect(tracesOfTestStacks(found)).toEqual([]);
      await cluster.revivePeer(MACHINE);
      await expectNothingLeft();
    });

    it('leaves nothing after a power cut', async () => {
      await begin('album');
      await lab.kill(MACHINE);
      await cluster.restore(MACHINE);
      await expectNothingLeft();
    });

    it('leaves nothing after a killed peer was uninstalled, although its own data is kept', async () => {
      await begin('album');
      signalPeer(isPeerCommand, 'SIGKILL');
      await expect.poll(peerPids, WAIT).toEqual([]);
      await lab.run(MACHINE, [...program, 'uninstall', '--yes', '--force'], { timeoutMs: 200_000 });
      expect(tracesOfTestStacks(await inventory())).toEqual([]);
    });
  },
);
