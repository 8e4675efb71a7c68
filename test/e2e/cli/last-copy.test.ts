import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { StackDetail } from '#features/applications/compose/schemas.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { directory, offsiteOf, startLedger } from '#test/features/data/offsite/site.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { StoredStack } from '#test/fixtures/stored-files.ts';

// One peer without Docker. The Compose services have no replicas.

const cluster = new TestCluster();
beforeAll(async () => {
  cluster.extras.set(1, { args: ['--set', `allow=${join(cluster.dir, 'disks')}`] });
  await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
});
afterAll(() => cluster.dispose());

const NEEDS_YES = { code: 1, stderr: expect.stringContaining('add --yes') };

const backups = async (task: string) =>
  (await cluster.call<{ items: BackupView[] }>(1, 'GET', `/v1/backups?task=${task}`)).items;

describe('before history ends', () => {
  const user = new StoredStack(cluster, 'none');
  const decline = (words: string) => user.run('.', words, {}, 'n');
  const refusedWith = (text: string) => ({ code: 1, stdout: expect.stringMatching(`${text}[^]*nothing was changed`) });
  const document = (backup: object) => JSON.stringify(sleeper('ledger', { volumes: ['book:/book'], backup }));
  const keep = async () =>
    (await cluster.call<{ spec: { backup: { keep: number } } }>(1, 'GET', '/v1/tasks/ledger')).spec.backup.keep;

  beforeAll(async () => {
    const book = await startLedger(cluster, { backup: { every: '1h', keep: 9 } });
    for (const page of [1, 2, 3]) {
      writeFileSync(join(book, `${page}`), 'text');
      await cluster.call(1, 'POST', '/v1/tasks/ledger/backup');
    }
  });

  it('backup policy and apply ask at a terminal, and the plan of an edit warns', async () => {
    const lost = `ledger.0: with this keep, the next backup deletes ${(await backups('ledger')).length - 1} backups`;
    expect(await decline('backup policy ledger --keep 1')).toMatchObject(refusedWith(lost));
    user.write('.', { 'ledger.json': document({ every: '1h', keep: 1 }) });
    expect(await decline('apply -f ledger.json')).toMatchObject(refusedWith(lost));
    const path = '/v1/tasks/ledger/definition';
    const { text, version } = await cluster.call<{ text: string; version: string }>(1, 'GET', path);
    const edit = { text: text.replace('keep: 9', 'keep: 1'), version, dryRun: true };
    expect(await cluster.call(1, 'PUT', path, edit)).toMatchObject({ warnings: [expect.stringContaining(lost)] });
    expect(await keep()).toBe(9);
  });

  it('a script is refused without --yes', async () => {
    const rerun = 'run --runtime process --name ledger -v book:/book --backup off sleep 1';
    for (const words of ['backup policy ledger --keep 1', 'apply -f ledger.json', rerun])
      expect(await user.run('.', words), words).toMatchObject(NEEDS_YES);
    expect(await keep()).toBe(9);
  });

  it('a script with --yes is warned once, and so is a client of the API', async () => {
    const { code, stderr } = await cluster.cli(1, ['apply', '-yf', '-'], document({ every: '1h', keep: 2 }));
    expect([code, stderr.match(/the next backup deletes/g)?.length, await keep()]).toEqual([0, 1, 2]);
    expect(await cluster.call(1, 'PUT', '/v1/tasks/ledger/backup', { backup: { copies: 1 } })).toMatchObject({
      warnings: [expect.stringContaining('copies drops from 2 to 1')],
    });
  });

  it('the only machine names what it alone has', async () => {
    expect(await cluster.call(1, 'GET', '/v1/nodes/node1')).toMatchObject({ onlyCopies: [{ set: 'ledger.0' }] });
  });

  it('an export asks if it pushes out more than one', async () => {
    const command = 'backup export ledger --to usb --key-file usb.key --keep';
    for (const count of [2, 2, 2]) expect((await user.run('.', `${command} ${count}`)).stderr).not.toContain('deletes');
    expect(await decline(`${command} 1`)).toMatchObject(refusedWith('deletes 2 exports .* give --keep 3'));
  });

  it('an off-site target asks before a lower keep and before its removal', async () => {
    const offsite = offsiteOf(cluster, 1);
    await offsite.add('vault', { ...directory(join(cluster.dir, 'disks', 'vault')), keep: 5 });
    await offsite.when('vault', 'has a snapshot', ({ snapshot }) => snapshot);
    await offsite.run('vault', 'backup');
    expect(await decline('offsite update vault --keep 1')).toMatchObject(refusedWith('deletes 1 snapshot .* of the 2'));
    expect(await decline('offsite rm vault')).toMatchObject(refusedWith('forgets the key'));
    for (const words of ['offsite update vault --keep 1', 'offsite rm vault'])
      expect(await user.run('.', words), words).toMatchObject(NEEDS_YES);
    expect(await offsite.show('vault')).toMatchObject({ settings: { keep: { last: 5 } } });
    expect(await cluster.call(1, 'DELETE', '/v1/offsite/vault')).toMatchObject({
      warnings: [expect.stringContaining('task-org offsite key vault')],
    });
  });

  it('uninstall names what the last machine has in the trash', async () => {
    expect(await user.run('.', 'rm -fv ledger')).toMatchObject({ code: 0 });
    // Without a terminal and --yes, it stops at its question.
    const { code, stderr } = await user.run('.', 'uninstall --volumes');
    expect(code).toBe(1);
    expect(stderr).toMatch(/only node1 has \d+ backups .* of ledger.0 in the trash[\s\S]*nothing was changed/);
  });
});

describe('in another folder with the name of a stack', () => {
  const photos = new StoredStack(cluster, 'photos');
  const OTHER = 'was deployed from .*real/photos/compose.yaml, which has nothing in common';
  const file = (image: string, ...services: string[]) => ({
    'compose.yaml': `services: {${services.map((name) => `${name}: {image: ${image}, scale: 0, volumes: [./data:/data]}`)}}`,
    'data/origin': image,
  });
  const wanted = async () =>
    (await photos.client.get<StackDetail>(photos.route)).tasks.flatMap(({ service, desired }) =>
      service ? `${service} ${desired}` : [],
    );

  beforeAll(async () => {
    photos.write('real/photos', file('gallery:1', 'app', 'worker'));
    photos.write('clone/photos', file('gallery:2', 'app', 'worker'));
    photos.write('trial/photos', file('trial', 'web', 'cron'));
    expect(await photos.compose('real/photos', 'up -d')).toMatchObject({ code: 0 });
    await until('the bind has a backup', WAIT_MS, async () => {
      const { stdout } = await cluster.cli(1, ['backup', 'ls', '--format', 'json']);
      return stdout.includes('"task":"photos-');
    });
  });

  it('commands leave the services alone that the file does not name', async () => {
    const all = await Promise.all(
      ['stop', 'kill', 'rm -sf', 'down', 'down -v'].map((words) => photos.compose('trial/photos', words)),
    );
    for (const ran of all) expect(ran).toMatchObject({ code: 0, stderr: expect.stringMatching(OTHER) });
    const named = await Promise.all(
      ['restart', 'stop app', 'scale app=1', 'down app'].map((words) => photos.compose('trial/photos', words)),
    );
    for (const ran of named) expect(ran).toMatchObject({ code: 1, stderr: expect.stringMatching(OTHER) });
    expect(await wanted()).toEqual(['app running', 'worker running']);
  });

  it('-p alone means the whole stack, and a file does not start a service that it has dropped', async () => {
    await photos.compose('trial/photos', '-p photos stop');
    expect(await wanted()).toEqual(['app stopped', 'worker stopped']);
    photos.write('part/photos', file('gallery:1', 'app'));
    await photos.compose('part/photos', 'start');
    expect(await wanted()).toEqual(['app running', 'worker stopped']);
    await photos.compose('part/photos', '-p photos start');
    expect(await wanted()).toEqual(['app running', 'worker running']);
  });

  it('up, run and update ask at a terminal, but not in a clone', async () => {
    const commands = ['up -d', 'run web', 'update', 'update --files'];
    for (const ran of await Promise.all(commands.map((words) => photos.compose('trial/photos', words, {}, 'n'))))
      expect(ran).toMatchObject({ code: 1, stdout: expect.stringMatching(`${OTHER}[^]*nothing was changed`) });
    expect((await photos.compose('clone/photos', 'up --dry-run --no-start')).stderr).not.toMatch(OTHER);
  });

  it('up asks before an edited file ends the history', async () => {
    const { 'compose.yaml': text } = file('gallery:1', 'app', 'worker');
    photos.write('clone/photos', { 'compose.yaml': `${text}\nx-task-org: {backup: {copies: 1}}` });
    const ran = await photos.compose('clone/photos', 'up -d', {}, 'n');
    expect(ran).toMatchObject({ code: 1, stdout: expect.stringMatching('copies drops[^]*give up that history') });
  });

  it('a script needs --yes, and takes a manual backup of the bind that it takes over; also if the stack is down', async () => {
    const down = await photos.compose('trial/photos', 'down -v --remove-orphans --yes');
    expect(down).toMatchObject({ code: 0, stderr: expect.stringMatching(/kept photos-data-\w+, which/) });
    expect(await photos.compose('trial/photos', 'up -d')).toMatchObject(NEEDS_YES);
    const ran = await photos.compose('trial/photos', 'up -d --yes');
    expect(ran.stderr).toMatch(new RegExp(`${OTHER}[^]*kept in manual backups`));
    expect((await cluster.cli(1, ['backup', 'ls', '--filter', 'pinned=true'])).stdout).toContain('photos-');
  });
});
