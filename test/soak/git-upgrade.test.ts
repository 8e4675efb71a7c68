import { mkdirSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it, vi } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import type { LinkDetail } from '#features/applications/git/schemas.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { TaskDetail } from '#services/api/schemas.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { appCode } from '#test/fixtures/authenticator.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { GIT_NEEDS, GitServer, writeFiles } from '#test/fixtures/git-server.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, PREVIOUS_VERSION, releaseDist } from '#test/fixtures/releases.ts';

// The previous release follows a repository, gives a user a second factor, and keeps the history of two tasks on one machine. The peers are then
// upgraded one at a time. A fourth host has the git server and a client that writes throughout. Each test continues from the one before.

const OUTSIDE = 4;
const PORTS = { shop: 8000, site: 8001, notes: 8002 };
const [RELEASED, CURRENT] = [releaseDist(PREVIOUS_RELEASE), dirname(peerProgram())];
const PASSWORD = 'swordfish and chips';
const SECOND_FACTOR = '/v1/session/second-factor';
/** The policy of the first is in git, and that of the second was set by a command. */
const REPLICATED = ['shop-app', 'notes-app'];

/** `/cgi-bin/add?ROW` acknowledges a row once it is flushed. The container's other files are served under their paths. */
const SERVER = `mkdir -p /cgi-bin
cat >/cgi-bin/add <<'END'
#!/bin/sh
printf '\\n%s\\n' $QUERY_STRING >>/data/rows && sync /data/rows /data && printf '\\r\\nok %s\\n' $QUERY_STRING
END
chmod +x /cgi-bin/add
trap exit TERM
httpd -f -h / & wait`;

const service = (port: number, volumes: readonly string[]) => ({
  image: BUSYBOX_IMAGE,
  command: ['sh', '-c', SERVER.replaceAll('$', '$$$$')],
  restart: 'always',
  ports: [`${port}:80`],
  volumes,
});
const withData = (port: number, backup: object, ...binds: string[]) => ({
  'x-task-org': { replication: 'sync', backup },
  services: { app: service(port, ['data:/data', ...binds]) },
  volumes: { data: {} },
});

const eventually = <T>(check: () => Promise<T>): Promise<T> => vi.waitFor(check, { timeout: 120_000, interval: 500 });

describe.skipIf(lacks('soak', 'release', 'lab', 'volumes', 'program:curl', ...GIT_NEEDS))(
  'a cluster of the previous release that follows git',
  { timeout: 600_000 },
  () => {
    const prefix = 'togitup';
    const lab = createHostLab({
      ...{ hosts: OUTSIDE, dir: join(tmpdir(), prefix), prefix },
      ...{ subnet: '10.214.0.0/24', docker: true },
    });
    const dataDir = join(lab.homeInside, 'task-org');
    const peers = new Map<number, HostProcess>();
    /** By host: the build that is installed there. */
    const dists = new Map(HOSTS.map((host) => [host, RELEASED]));
    const programOf = (host: number, name: string): string => join(dists.get(host) ?? '', name);
    const fleet = new Fleet({
      socketPath: (node) => apiSocket(peerDataDir(lab, node)),
      launch: async (node, options) => {
        mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
        const command = peerCommand({
          dataDir,
          name: nodeName(node),
          ...options,
        });
        peers.set(node, await lab.spawn(node, 'peer', command.with(1, programOf(node, 'task-org-peer.js'))));
      },
    });
    let git: GitServer;
    let writer: HostProcess;
    let factor: {
      readonly secret: string;
      readonly unused: string[];
      readonly used: string[];
    };
    let released: { readonly policies: unknown; readonly backup: BackupView };

    /** Runs the command line that is installed on that host, in a folder of the working copy. */
    async function taskOrg(args: string, host = 1, folder = ''): Promise<string> {
      const command = [process.execPath, programOf(host, 'task-org.js'), '--data-dir', dataDir, ...args.split(' ')];
      const { code, stdout, stderr } = await lab.exec(host, command, {
        cwd: join(git.work, folder),
        timeoutMs: 300_000,
      });
      expect(code, `task-org ${args}\n${stdout}${stderr}`).toBe(0);
      return stdout;
    }
    const curl = (host: number, ...args: string[]): Promise<string> =>
      lab.run(host, ['curl', '-sS', '--noproxy', '*', '-m', '20', ...args]);
    const get = (port: number, path: string): Promise<string> =>
      eventually(() => curl(OUTSIDE, '-f', `http://${lab.address(1)}:${port}/${path}`));
    const rows = async (port: number): Promise<string[]> => (await get(port, 'data/rows')).split('\n').filter(Boolean);
    const acknowledged = (): string[] => readFileSync(writer.logFile, 'utf8').match(/(?<=^ok )\d+(?=\n)/gm) ?? [];
    const version = async (): Promise<number> => (await fleet.client(1).cluster()).version.current;
    const task = (name: string): Promise<TaskDetail> => fleet.request('GET', `/v1/tasks/${name}`);
    const link = (stack: string): Promise<LinkDetail> => fleet.request('GET', `/v1/git/stacks/${stack}`);
    const policies = (): Promise<unknown[]> =>
      Promise.all(REPLICATED.map(async (name) => ((await task(name)).spec as { backup?: unknown }).backup));
    const manualBackups = async (): Promise<BackupView[]> =>
      (await fleet.request<{ items: BackupView[] }>('GET', '/v1/backups')).items.filter(
        (one) => one.pinned && one.task === 'notes-app',
      );

    /** Calls the API as a browser does, and so without the rights of the socket. */
    async function api<T>(host: number, path: string, body?: object, token?: string): Promise<T> {
      const port = readFileSync(join(peerDataDir(lab, host), 'api.port'), 'utf8').trim();
      const args = [
        ...(body ? ['-H', 'content-type: application/json', '-d', JSON.stringify(body)] : []),
        ...(token ? ['-H', `authorization: Bearer ${token}`] : []),
      ];
      return JSON.parse(await curl(host, ...args, `http://127.0.0.1:${port}${path}`));
    }
    const signIn = (host: number, otp?: string) =>
      api<{ token?: string; error?: { code: string } }>(host, '/v1/session', {
        user: 'owner',
        password: PASSWORD,
        otp,
      });
    async function outcome(host: number, otp?: string): Promise<string | undefined> {
      const { token, error } = await signIn(host, otp);
      return token ? 'signed in' : error?.code;
    }

    /** The password alone is refused, and a new recovery code is accepted. */
    async function expectSecondFactor(host: number): Promise<void> {
      const code = factor.unused.pop() ?? '';
      expect([await outcome(host), await outcome(host, code)]).toEqual(['unauthorized', 'signed in']);
      factor.used.push(code);
    }

    /** The shop takes new writes, and has every row that it ever acknowledged. */
    async function expectRows(): Promise<void> {
      const before = acknowledged().length;
      await eventually(async () => expect(acknowledged().length).toBeGreaterThan(before + 3));
      const written = acknowledged();
      const stored = new Set(await rows(PORTS.shop));
      expect(written.filter((row) => !stored.has(row))).toEqual([]);
    }

    async function addNote(note: string): Promise<void> {
      await get(PORTS.notes, 'etc/hostname');
      expect(await get(PORTS.notes, `cgi-bin/add?${note}`)).toBe(`ok ${note}\n`);
    }

    /** No command is run, so the cluster has to find the commit by polling. */
    async function expectDeploys(stack: 'shop' | 'site', text: string): Promise<void> {
      const id = git.push(`Write ${text}`, {
        [`stacks/${stack}/www/text`]: text,
      });
      await eventually(async () =>
        expect(await link(stack)).toMatchObject({
          state: 'deployed',
          deployed: { id },
        }),
      );
      expect(await get(PORTS[stack], 'www/text')).toBe(text);
    }

    async function untilInSync(): Promise<void> {
      for (const name of REPLICATED)
        await eventually(async () => expect((await task(name)).slots[0]?.replication?.state).toBe('in-sync'));
    }

    /** Those of the tasks with data. Asked of the engines. */
    async function startedContainers(): Promise<string[]> {
      const script = `docker ps -qf name=shop- -f name=notes- | xargs -r docker inspect -f '{{.Id}} {{.State.StartedAt}}'`;
      const lists = await Promise.all(HOSTS.map((host) => lab.run(host, ['sh', '-c', script])));
      return lists.flatMap((list) => list.split('\n').filter(Boolean)).sort();
    }

    beforeAll(async () => {
      git = new GitServer();
      await lab.up();
      await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
      await fleet.form({
        peers: HOSTS.length,
        joining: 0,
        witnesses: 0,
        runtime: 'docker',
        seed: '',
      });
    }, 400_000);
    afterEach(async ({ task: { result } }) => {
      if (result?.state !== 'fail') return;
      for (const args of ['git ls', 'ps -a --no-trunc', 'backup ls', 'events'])
        report(await taskOrg(args).catch(String));
    });
    afterAll(async () => {
      fleet.close();
      await lab.down();
      git?.remove();
    });

    it('is set up by the release', async () => {
      await eventually(async () => expect(await version()).toBe(PREVIOUS_VERSION));
      git.push('Add the stacks', {
        'stacks/shop/compose.yaml': withData(PORTS.shop, { every: '5s', history: 'one-machine' }, './www:/www:ro'),
        'stacks/site/compose.yaml': {
          services: { web: service(PORTS.site, ['./www:/www:ro']) },
        },
        ...{
          'stacks/shop/www/text': 'first',
          'stacks/site/www/text': 'first',
          '.gitignore': 'notes',
        },
      });
      const { url, command } = git.ssh(lab.address(OUTSIDE), 2222);
      const sshd = await lab.spawn(OUTSIDE, 'sshd', command);
      await eventually(async () => expect(readFileSync(sshd.logFile, 'utf8')).toContain('listening'));
      git.authorize(await taskOrg(`git add home ${url} --path stacks/* --monitor 1s --interval 5s`));
      expect((await taskOrg('git sync')).match(/ deployed /g)).toHaveLength(2);
      const urls = HOSTS.map((host) => `http://${lab.address(host)}:${PORTS.shop}/cgi-bin/add`);
      const loop = `while :; do for url; do n=$((n+1)); curl -fs --noproxy '*' -m 3 $url?$n; sleep 0.3; done; done`;
      writer = await lab.spawn(OUTSIDE, 'writer', ['sh', '-c', loop, 'sh', ...urls]);
      await expectRows();

      writeFiles(git.work, {
        'notes/compose.yaml': withData(PORTS.notes, { every: '1h' }),
      });
      await taskOrg('up -d --wait', 1, 'notes');
      await taskOrg('backup policy notes-app --history one-machine');
      await addNote('released');
      await taskOrg('backup now notes-app');
      const [backup] = await manualBackups();
      expect(backup?.holders).toHaveLength(1);
      released = { policies: await policies(), backup: backup as BackupView };
      expect(released.policies).toMatchObject([{ history: 'one-machine' }, { history: 'one-machine' }]);

      await fleet.request('POST', '/v1/users', {
        name: 'owner',
        role: 'admin',
        password: PASSWORD,
      });
      const { token } = await signIn(1);
      const { secret } = await api<{ secret: string }>(1, `${SECOND_FACTOR}/secret`, undefined, token);
      const request = { password: PASSWORD, secret, otp: appCode(secret) };
      const { recoveryCodes } = await api<{ recoveryCodes: string[] }>(1, SECOND_FACTOR, request, token);
      factor = { secret, unused: recoveryCodes, used: [] };
      await expectSecondFactor(1);
    });

    it('keeps its containers and rows, deploys commits and asks for a code while the peers are upgraded', async () => {
      const containers = await startedContainers();
      expect(containers).toHaveLength(2);
      for (const [node, peer] of [...peers]) {
        await untilInSync();
        expect(await version()).toBe(PREVIOUS_VERSION);
        dists.set(node, CURRENT);
        peer.kill('SIGTERM');
        await peer.exited;
        await fleet.restart(node);
        await fleet.untilAlive(HOSTS.length);
        await expectRows();
        await expectDeploys('site', `upgraded-${node}`);
        for (const host of [1, 3]) await expectSecondFactor(host);
      }
      await eventually(async () => expect(await version()).toBe(RECORDS_VERSION));
      expect(await startedContainers()).toEqual(containers);
    });

    it("accepts the app's code and the remaining recovery codes, and none that was used before", async () => {
      expect(await outcome(2, appCode(factor.secret, 1))).toBe('signed in');
      await expectSecondFactor(2);
      expect(await outcome(2, factor.used[0])).toBe('forbidden');
    });

    it('deploys a commit of the stack with data, and keeps the policies', async () => {
      expect(await policies()).toEqual(released.policies);
      await expectDeploys('shop', 'upgraded');
      await expectRows();
      expect(await policies()).toEqual(released.policies);
    });

    it("stores a new backup on the same one machine, and restores it and the release's", async () => {
      await addNote('upgraded');
      await taskOrg('backup now notes-app');
      const backups = await manualBackups();
      const newer = backups.find(({ id }) => id !== released.backup.id);
      expect(backups.map(({ holders }) => holders)).toEqual([released.backup.holders, released.backup.holders]);
      await taskOrg(`restore notes-app --backup ${released.backup.id} --yes`);
      expect(await rows(PORTS.notes)).toEqual(['released']);
      await taskOrg(`restore notes-app --backup ${newer?.id} --yes`);
      expect(await rows(PORTS.notes)).toEqual(['released', 'upgraded']);
      await expectRows();
      report(`${acknowledged().length} rows were acknowledged`);
    });
  },
);
