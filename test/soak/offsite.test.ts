import { hash, randomBytes } from 'node:crypto';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TargetView } from '#features/data/offsite/schemas.ts';
import { shellWords } from '#model/shell-words.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { HOSTS, report, useExampleCluster } from '#test/fixtures/example-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import type { ServedStorage } from '#test/fixtures/storage-host.ts';

// The Compose example loses its master during an off-site backup, and then all of its machines. The data is judged by
// what the test wrote, and the upload by the storage host's network counter. The tests of each server build on each other.

const STORAGE = 4;
const MIB = 1024 ** 2;
const LARGE_FILES = ['large-1', 'large-2', 'large-3'];
const LARGE_BYTES = 64 * MIB;
const ALL_LARGE_BYTES = LARGE_FILES.length * LARGE_BYTES;
const WAIT_MS = 180_000;
const SERVICES = ['app', 'db', 'nginx', 'redis', 'worker'];

const random = (label: string): string => `${label}-${randomBytes(12).toString('hex')}`;

/** The texts or byte strings that occur in a file below `dir`, or in its name. */
function search(dir: string, needles: readonly (string | Buffer)[]): (string | Buffer)[] {
  const found = new Set<string | Buffer>();
  for (const entry of readdirSync(dir, { recursive: true, withFileTypes: true })) {
    if (!entry.isFile()) continue;
    const path = join(entry.parentPath, entry.name);
    const content = Buffer.concat([Buffer.from(path), readFileSync(path)]);
    for (const needle of needles) if (content.includes(needle)) found.add(needle);
  }
  return [...found];
}

for (const { kind, subnet, server } of [
  { kind: 's3', subnet: '10.190.0.0/24', server: 'program:weed' },
  { kind: 'sftp', subnet: '10.192.0.0/24', server: 'file:/usr/sbin/sshd' },
] as const)
  describe.skipIf(lacks(...EXAMPLE_NEEDS, 'program:rclone', server))(
    `off-site over ${kind}`,
    { timeout: 600_000 },
    () => {
      let dir: string;
      afterAll(() => rmSync(dir, { recursive: true, force: true }));
      const { lab, cluster, app } = useExampleCluster(`tooff${kind}`, subnet, 1);
      const file = (name: string): string => join(dir, name);
      const storageHost = (...args: string[]): string[] => [
        process.execPath,
        join(import.meta.dirname, '../fixtures/storage-host.ts'),
        dir,
        ...args,
      ];

      const [password, token] = [random('password'), random('token')];
      /** The checksum of everything that was uploaded, by name. */
      const written = new Map<string, string>();
      const plainTexts: (string | Buffer)[] = [password, token];
      let storage: ServedStorage;
      let restoreCommand: string;
      let host = 1;

      const taskOrg = (...args: string[]): Promise<string> => app.taskOrg(host, ...args);
      const target = async (): Promise<TargetView> => JSON.parse(await taskOrg('offsite', 'inspect')) as TargetView;
      const curl = (name: string, ...options: string[]): Promise<string> =>
        lab.run(host, ['curl', '-fsS', '--noproxy', '*', ...options, `http://${lab.address(host)}:8080/${name}`]);

      function receivedBytes(): number {
        const counters = readFileSync(`/proc/${lab.initPid(STORAGE)}/net/dev`, 'utf8');
        return Number(/eth0:\s*(\d+)/.exec(counters)?.[1]);
      }

      async function upload(label: string, content: Buffer): Promise<void> {
        const name = random(label);
        writeFileSync(file('upload'), content);
        await curl(name, '-H', 'Expect:', '--data-binary', `@${file('upload')}`);
        const checksum = hash('sha256', content);
        written.set(name, checksum);
        // Compression would hide text from the search, but leaves random bytes as they are.
        plainTexts.push(name, checksum, content.subarray(0, 32), content.subarray(-32));
        await app.request(host, '', `${name} ${checksum}`);
      }

      beforeAll(async () => {
        dir = mkdtempSync(join(tmpdir(), 'tooffsite-'));
        await lab.spawn(STORAGE, 'storage', storageHost(kind), { env: { TMPDIR: dir } });
        await until('the storage server is ready', WAIT_MS, () => existsSync(file('server.json')));
        storage = JSON.parse(readFileSync(file('server.json'), 'utf8')) as ServedStorage;
      });
      afterEach(async ({ task }) => {
        if (task.result?.state !== 'fail') return;
        for (const command of ['offsite inspect', 'events']) report(await taskOrg(...command.split(' ')).catch(String));
      });

      it('makes a first snapshot once the target is added', async () => {
        await cluster.form();
        writeFileSync(file('env'), `DB_PASSWORD=${password}\n`);
        writeFileSync(file('token'), token);
        const withSecret = { services: { app: { secrets: ['token'] } }, secrets: { token: { file: file('token') } } };
        writeFileSync(file('secret.yaml'), JSON.stringify(withSecret));
        const project = ['--env-file', file('env'), '-f', 'compose.yaml', '-f', file('secret.yaml')];
        await taskOrg('compose', ...project, 'up', '--wait', '--wait-timeout', '150');
        for (const name of ['env', 'token', 'secret.yaml']) rmSync(file(name));
        await app.answers(host);
        await upload('before', Buffer.from(random('content')));
        await app.untilProtected(host);

        const output = await taskOrg('offsite', 'add', 'far', ...storage.args, '--key-file', file('key'));
        report(output);
        restoreCommand = /^ +task-org (cluster restore .*)$/m.exec(output)?.[1] ?? expect.unreachable(output);
        const isIdle = async (): Promise<boolean> => {
          const { snapshot, runs, lastError } = await target();
          return lastError !== undefined || (snapshot !== undefined && runs.length === 0);
        };
        await until('the first run has ended', WAIT_MS, isIdle, 1000);
        expect(await target()).toMatchObject({ state: 'ok', snapshot: { gaps: [] } });
      });

      it("continues a scheduled upload on another machine when the master's power is cut", async () => {
        for (const label of LARGE_FILES) await upload(label, randomBytes(LARGE_BYTES));
        await upload('after', Buffer.from(random('content')));
        await app.untilProtected(host);
        const master = await cluster.lastingMaster();
        host = (master % HOSTS.length) + 1;
        const before = await target();

        const atStart = receivedBytes();
        await taskOrg('offsite', 'update', '--schedule', '30s', '--bwlimit', '6m');
        await until('most of the upload has arrived', WAIT_MS, () => receivedBytes() - atStart > 0.6 * ALL_LARGE_BYTES);
        const during = await cluster.fleet.request<TargetView>('GET', '/v1/offsite/far');
        cluster.fleet.setReachable([master], false);
        await lab.kill(master);
        const atCut = receivedBytes();
        expect(during.runs[0]).toMatchObject({ kind: 'backup', nodeName: nodeName(master) });
        expect(atCut - atStart).toBeLessThan(ALL_LARGE_BYTES);

        const result = await until(
          'the same run has ended',
          WAIT_MS,
          async () => (await target()).results.find(({ id }) => id === during.runs[0]?.id),
          1000,
        );
        const afterCut = receivedBytes() - atCut;
        report(
          `${Math.round((atCut - atStart) / MIB)} MiB arrived before the cut, ${Math.round(afterCut / MIB)} after it`,
        );
        expect(result.error).toBeUndefined();
        expect(result.node).not.toBe(during.runs[0]?.node);
        expect(afterCut).toBeLessThan(0.85 * ALL_LARGE_BYTES);
        expect((await target()).snapshot?.at).toBeGreaterThan(before.snapshot?.at ?? Number.NaN);
      });

      it('backs up later writes on schedule', async () => {
        await app.answers(host);
        await upload('last', Buffer.from(random('content')));
        const writtenAt = Date.now();
        const hasThem = async (): Promise<boolean> => {
          const { snapshot } = await target();
          return snapshot !== undefined && snapshot.dataAt > writtenAt && snapshot.gaps.length === 0;
        };
        await until('a snapshot has the last upload', WAIT_MS, hasThem, 1000);
        report(await taskOrg('offsite', 'ls'));
      });

      it('comes back on three new machines with one command', async () => {
        cluster.close();
        await lab.kill(...HOSTS.filter((one) => lab.isUp(one)));
        for (const one of HOSTS) await lab.wipe(one);
        await Promise.all(HOSTS.map((one) => lab.start(one)));
        for (const one of HOSTS)
          expect(await lab.run(one, ['sh', '-c', 'docker images -aq; docker volume ls -q'])).toBe('');
        await cluster.form();
        expect(await app.tasks(host)).toEqual([]);

        const command = shellWords(restoreCommand);
        if (!command.ok) expect.unreachable(command.error);
        const credentials = kind === 's3' ? storage.args.slice(storage.args.indexOf('--access-key-id')) : [];
        report(await taskOrg(...command.words, ...credentials));

        // The application reaches its database only with the restored password.
        await until('the application answers', WAIT_MS, () => curl('', '-m', '5'), 1000);
        const rows = [...written].map(([name, checksum]) => `${name} ${checksum}`);
        expect((await curl('')).trim().split('\n').sort()).toEqual([...rows, '0 queued'].sort());
        for (const [name, checksum] of written) {
          await curl(name, '-o', file('download'));
          expect(hash('sha256', readFileSync(file('download'))), name).toBe(checksum);
        }
        const secrets = await taskOrg('exec', 'uploads-app', 'sh', '-c', 'echo $PGPASSWORD; cat /run/secrets/token');
        expect(secrets).toBe(`${password}\n${token}`);
      });

      it('lets the new cluster continue the target', async () => {
        const add = ['offsite', 'add', 'far', ...storage.args, '--key-file', file('key')];
        await expect(taskOrg(...add)).rejects.toThrow('--adopt');
        const before = (await taskOrg('offsite', 'snapshots', '-q', ...storage.args)).trim().split('\n');
        await taskOrg(...add, '--adopt', '--keep', '100');
        report(await taskOrg('offsite', 'now'));
        report(await taskOrg('offsite', 'verify', '--all'));
        const after = (await taskOrg('offsite', 'snapshots', '-q')).trim().split('\n');
        expect(after).toEqual(expect.arrayContaining(before));
        expect(after.length).toBeGreaterThan(before.length);
        report(await taskOrg('offsite', 'snapshots', '--contents'));
        await taskOrg('offsite', 'rm', '--yes', 'far');
      });

      it('has left no plain text at the target', async () => {
        const planted = random('planted');
        await lab.run(STORAGE, storageHost('plant', planted));
        await lab.run(STORAGE, storageHost('download'), { timeoutMs: WAIT_MS });
        // Frozen, so that no file disappears during the search.
        await lab.freeze(STORAGE);
        const imageTexts = ['Records the checksum of each upload', 'GLIBC_2.', 'postgres:17-bookworm'];
        const needles = [
          planted,
          ...plainTexts,
          ...imageTexts,
          ...SERVICES.map((service) => `uploads-${service}`),
          'client_max_body_size',
          readFileSync(file('key'), 'utf8').trim(),
        ];
        expect(search(file('objects'), needles)).toEqual([planted]);
        expect(search(storage.dataDir, needles)).toEqual([planted]);
      });
    },
  );
