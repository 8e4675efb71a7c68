import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { request } from 'node:http';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import type { MachineUsage } from '#features/data/disk-space/schemas.ts';
import type { BackupView, VolumeView } from '#services/api/schemas-data.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { decodeFrames, encodeFrame, FRAME } from '#services/remote/stream-frames.ts';
import { setKeptXattr } from '#storage/snapshots/tree.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { describeTree } from '#test/fixtures/trees.ts';

// What people do with the data of a task, as they type it, on three real peers: each step goes on from the one before.

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3);
}, 120_000);
afterAll(() => cluster?.dispose());

async function ok(...args: string[]): Promise<string> {
  const ran = await cluster.cli(1, args);
  expect(ran, `${args.join(' ')}: ${ran.stderr}`).toMatchObject({ code: 0 });
  return ran.stdout;
}
const refused = async (...args: string[]): Promise<string> => {
  const ran = await cluster.cli(1, args);
  expect(ran.code, args.join(' ')).toBeGreaterThan(0);
  return ran.stderr;
};
const rows = async <T>(...args: string[]): Promise<T[]> =>
  (await ok(...args, '--format', 'json'))
    .split('\n')
    .filter(Boolean)
    .map((line) => JSON.parse(line) as T);
const backups = (): Promise<BackupView[]> => rows<BackupView>('backup', 'ls', 'notes');
const task = async (): Promise<TaskView | undefined> => (await rows<TaskView>('ps', '-a'))[0];
/** Written inside the task, and backed up. */
const write = async (text: string): Promise<string> => {
  await ok('exec', 'notes', 'sh', '-c', `echo ${text} > data/list`);
  return await ok('backup', 'now', 'notes');
};
const list = async (): Promise<string> => (await ok('exec', 'notes', 'cat', 'data/list')).trim();
const run = (): Promise<string> =>
  ok(
    ...['run', '--runtime', 'process', '--name', 'notes', '-v', 'data:/data', '--backup', '1h', '--wait', '--'],
    ...['sleep', '100000'],
  );

describe('the data of a task', { timeout: 180_000 }, () => {
  it('is backed up when asked, and shown with what it is worth', async () => {
    await run();
    expect(await write('one')).toMatch(/^notes\.0 \w{12}, \d+ files, .* on node\d, node\d, node\d\n$/);
    const [newest] = await backups();
    expect(newest).toMatchObject({ newest: true, set: 'notes.0', copies: 2, copiesWanted: 2, underReplicated: false });
    expect(await ok('backup', 'ls', 'notes')).toMatch(/^ID +TASK +KIND +AGE +SOURCE +HOLDERS +COPIES/);
    expect((await task())?.data).toMatchObject({
      recoveryPointAt: expect.any(Number),
      copies: 2,
      error: '',
      recoveryMs: expect.any(Number),
    });
    expect(await ok('ps')).toContain('RECOVERY POINT');
  });

  it('reports the exit code of a command to a client that is still sending its input', async () => {
    const options = { command: ['true'], env: {}, tty: false, interactive: false, user: '', workdir: '', size: null };
    const sending = request({
      socketPath: apiSocket(cluster.dataDir(1)),
      agent: false,
      method: 'POST',
      path: '/v1/tasks/notes/exec',
      headers: {
        'content-type': 'application/x-task-org-frames',
        'x-task-org-exec': Buffer.from(JSON.stringify(options)).toString('base64url'),
      },
    });
    sending.flushHeaders();
    const [response] = await once(sending, 'response');
    const frames = decodeFrames(response);
    expect((await frames.next()).value).toMatchObject({ kind: FRAME.exit });
    // A round trip, during which the peer would have closed the connection.
    await cluster.cluster(1);
    expect(response.complete).toBe(false);
    sending.end(encodeFrame(FRAME.endOfInput));
    expect((await frames.next()).done).toBe(true);
  });

  it('is backed up by another policy without a restart', async () => {
    const before = await task();
    expect(await ok('backup', 'policy', 'notes', '--yes', '--copies', '1')).toBe(
      'notes: every 3600 s, copies 1, keep 5, minutely 10, hourly 24, daily 7, weekly 4\n',
    );
    expect(await refused('backup', 'policy', 'notes', '--every', '1ms')).toContain('backup.every');
    await write('again');
    const after = await task();
    expect(after?.slots[0]?.handle).toBe(before?.slots[0]?.handle);
    expect(after).toMatchObject({ generation: before?.generation, data: { copiesWanted: 1 } });
  });

  it('goes back to an earlier state; the later one is an undo point, compared and taken up again', async () => {
    await write('two');
    const [newest, former] = await backups();
    expect(await refused('restore', 'notes', '--backup', String(former?.id))).toContain('--yes');
    await ok('restore', 'notes', '--at', new Date(Number(newest?.at) - 1).toISOString(), '--yes');
    await ok('apply', '--wait', '-f', await documentOf('notes'));
    expect(await list()).toBe('again');
    const branches = await rows<BackupView>('volume', 'branches', 'notes');
    expect(branches.map((b) => b.id)).toEqual([newest?.id]);
    expect(branches).toMatchObject([{ isUndoPoint: true, replacedBy: former?.id }]);
    expect(await ok('ps')).not.toContain('LOST WRITES');
    expect(await ok('volume', 'diff', 'notes')).toBe('~ volume/data/list  6B -> 4B\n');
    await ok('restore', 'notes', '--backup', String(newest?.id), '--yes');
    await ok('apply', '--wait', '-f', await documentOf('notes'));
    expect(await list()).toBe('two');
    const [left] = await rows<BackupView>('volume', 'branches', 'notes');
    expect(await ok('volume', 'discard', 'notes', String(left?.id), '--yes')).toBe(`${left?.id}\n`);
    expect(await refused('volume', 'diff', 'notes')).toContain('no branches');
  });

  it('keeps manual backups until they are removed, and says why one fails', async () => {
    const [newest, older] = (await backups()).filter((b) => b.pinned).map((b) => b.id);
    expect(await refused('backup', 'rm', '-y', 'notes', String(older), String(newest))).toContain(
      'nothing was removed',
    );
    await ok('backup', 'rm', '-y', 'notes', String(older).slice(-12));
    expect((await backups()).map((b) => b.id)).not.toContain(older);
    expect(
      await ok(
        'backup',
        'policy',
        'notes',
        '--yes',
        '--keep',
        'last=2,daily=3',
        '--power-cut-wait',
        '0s',
        '--before',
        'false',
      ),
    ).toContain('keep 2, daily 3, power-cut wait 0 s');
    expect(await refused('backup', 'now', 'notes')).toMatch(/notes\.0 on node\d: .*before command exited with 1/);
    await ok('apply', '-f', await documentOf('notes'));
  });

  it('is restored on trial, and everybody sees how that went', async () => {
    expect(await ok('backup', 'verify', 'notes')).toMatch(
      /^notes\.0 +backup +ok .* restored on node\d; \d+ entries compared on node\d, 0 differ/m,
    );
    const [volume] = await rows<VolumeView>('volume', 'ls');
    expect(volume).toMatchObject({ id: 'notes.0', verifiedAt: expect.any(Number), verifiedError: '' });
  });

  it('takes files, while the task is stopped, and gives them', async () => {
    const home = join(cluster.dir, 'files');
    mkdirSync(join(home, 'deep'), { recursive: true });
    writeFileSync(join(home, 'deep/big'), Buffer.alloc(3_000_000, 'big'));
    expect(await refused('volume', 'cp', join(home, 'deep'), 'notes:/data/')).toContain('task-org stop notes');
    await ok('stop', 'notes');
    await ok('volume', 'cp', join(home, 'deep'), 'notes:/data/');
    await ok('volume', 'cp', join(home, 'deep/big'), 'notes:/data/list');
    await ok('volume', 'cp', 'notes:/data/deep', join(home, 'back'));
    expect(readFileSync(join(home, 'back/big')).equals(readFileSync(join(home, 'deep/big')))).toBe(true);
    expect(await refused('volume', 'cp', 'notes:/data/nothing', home)).toContain('has no volume/data/nothing');
    expect(await refused('volume', 'cp', 'notes:/elsewhere', home)).toContain('volumes: /data');
    const archive = join(home, 'notes.tar');
    writeFileSync(archive, await ok('volume', 'export', 'notes'));
    expect(await refused('volume', 'import', '--yes', 'notes', join(home, 'deep/big'))).toContain('no tar archive');
    await ok('volume', 'cp', join(home, 'deep/big'), 'notes:/data/gone-with-the-import');
    expect(await ok('volume', 'import', '--yes', 'notes', archive)).toMatch(
      /^notes continues from \w{12}: .* 5\.7MiB\n$/,
    );
  });

  it.skipIf(lacks('program:tar'))(
    'keeps hard links, holes and attributes through an import and an export',
    async () => {
      const home = join(cluster.dir, 'files');
      const sh = (script: string): string => execFileSync('sh', ['-ec', script], { cwd: home, encoding: 'utf8' });
      sh('mkdir -p volume/data; cd volume/data; truncate -s 1G disk; echo end >>disk; ln disk twin');
      sh('tar -cSf in.tar --format=pax --pax-option=SCHILY.xattr.user.colour:=green volume/data/disk volume/data/twin');
      await ok('volume', 'import', '--yes', 'notes', join(home, 'in.tar'));
      const archive = await ok('volume', 'export', 'notes');
      await ok('volume', 'import', '--yes', 'notes', join(home, 'notes.tar'));
      expect(archive.length).toBeLessThan(20_000);
      writeFileSync(join(home, 'out.tar'), archive);
      expect(sh('tar -tvvf out.tar --xattrs')).toMatch(
        / 1073741828 .*disk\n +x: 5 user\.colour\n.*twin link to volume\/data\/disk/,
      );
    },
  );

  it.skipIf(lacks('root'))('keeps owners, links, attributes and times in both directions with --archive', async () => {
    const home = join(cluster.dir, 'files');
    const from = join(home, 'pg');
    const sh = (script: string) => execFileSync('sh', ['-ec', script], { cwd: home });
    sh('mkdir -p pg/base plain onto; cd pg; echo 16 >base/a; ln base/a b; ln -s b link; chown -hR 70:71 .');
    setKeptXattr(Buffer.from(join(from, 'b')), { name: 'user.colour', value: Buffer.from('green') });
    sh('cd pg; chmod 2750 b; chmod 700 .; touch -h -d @1000 b link base .');
    await ok('volume', 'cp', '-a', `${from}/.`, 'notes:/data/deep');
    await ok('volume', 'cp', '--archive', 'notes:/data/deep/.', join(home, 'onto'));
    await ok('volume', 'cp', 'notes:/data/deep/b', join(home, 'plain'));
    await ok('volume', 'import', '--yes', 'notes', join(home, 'notes.tar'));
    expect(describeTree(join(home, 'onto')).filter((line) => !line.startsWith('/big '))).toEqual(describeTree(from));
    expect(statSync(join(home, 'plain/b')).uid).toBe(0);
  });

  it('starts with the imported files', async () => {
    await ok('start', 'notes');
    await ok('apply', '--wait', '-f', await documentOf('notes'));
    expect(await ok('exec', 'notes', 'sh', '-c', 'wc -c < data/deep/big; wc -c < data/list; ls data')).toMatch(
      /^3000000\s+3000000\s+deep\s+list\s+$/,
    );
  });

  it('what-if says where it would go on, with its data', async () => {
    const node = (await task())?.node ?? '';
    const said = await ok('what-if', node);
    expect(said).toMatch(/notes\.0 +node\d +\d+ s +is there +\d+ \w+ ago/);
    const [found] = await rows<{ items: { runsOn: string; data: string }[] }>('what-if', node);
    expect(found?.items).toMatchObject([{ data: 'held', runsOn: expect.not.stringMatching(node) }]);
  });

  it('stays when its task is removed, until it is removed too', async () => {
    await ok('exec', 'notes', 'sh', '-c', 'echo last > data/list');
    const removed = await cluster.cli(1, ['rm', '-f', 'notes']);
    expect(removed.stderr).toContain('task-org volume rm notes');
    expect(await rows<VolumeView>('volume', 'ls')).toMatchObject([{ id: 'notes.0', removed: true }]);
    await run();
    expect(await list()).toBe('last');
    expect(await ok('df', '-v')).toMatch(/^MACHINE +SIZE +FREE .*\nnotes\.0 +node\d /s);
    expect((await cluster.cli(1, ['rm', '-f', '--volumes', 'notes'])).stderr).toContain('notes is in the trash');
    expect((await cluster.cli(1, ['df', '--empty-trash', '-y'])).stderr).toContain('freeing the space begins');
    expect(await ok('df', 'node1')).toMatch(/node1 (begins to free|frees) /);
    expect(await rows('volume', 'ls')).toEqual([]);
    expect(await refused('backup', 'ls', 'notes')).toContain('no task notes');
    await run();
    expect(await ok('exec', 'notes', 'sh', '-c', 'ls data')).toBe('');
  });

  it('has an unknown size on a machine that is down', async () => {
    await cluster.kill(3);
    expect(await ok('df')).toMatch(/^node3( +unknown){11} *$/m);
    expect((await rows<MachineUsage>('df')).map(({ usage }) => usage !== null)).toEqual([true, true, false]);
  });
});

/** Its own document: applied again it changes nothing, and `--wait` tells when it runs. */
async function documentOf(name: string): Promise<string> {
  const file = join(cluster.dir, `${name}.yaml`);
  writeFileSync(
    file,
    `name: ${name}\nruntime: process\ncommand: [sleep, "100000"]\nvolumes: ["data:/data"]\nbackup: {every: 1h, copies: 1}\n`,
  );
  return file;
}
