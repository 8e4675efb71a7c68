import { execFileSync } from 'node:child_process';
import { chmodSync, chownSync, mkdirSync, readFileSync, renameSync, rmSync, symlinkSync, utimesSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import type { StackFiles } from '#features/applications/compose/schemas.ts';
import type { GitView } from '#features/applications/git/schemas.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { GitHome, siteProject } from '#test/fixtures/git-home.ts';
import { type Files, GIT_NEEDS, writeFiles } from '#test/fixtures/git-server.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS } from '#test/fixtures/registry.ts';

// The rules of docs/git.md and of `compose update --files`, with real containers on one machine. The tests build on each other.

const HEALTHY = { test: 'wget -qO- 127.0.0.1/text', interval: '1s', retries: 3 };
const UPDATE = 'compose update --files --monitor 1s';

describe.skipIf(lacks('lab', REGISTRY_NEEDS, ...GIT_NEEDS, 'program:sops', 'program:age-keygen'))(
  'the rules of following git',
  { timeout: 400_000 },
  () => {
    let home: GitHome;
    let server: HostProcess;
    const site = (port: number, more: object = {}) =>
      siteProject(home.address, port, { healthcheck: HEALTHY, ...more });
    const inNotes = async (script: string) => (await home.must('exec notes-web sh -c', '', script)).trim();
    const write = (files: Files): void => writeFiles(home.server.work, files);
    async function push(files: Files, stack: string) {
      home.server.push('A change', files);
      await home.cli('git sync');
      return await home.link(stack);
    }
    function notes(more: object = {}, others: object = {}) {
      const own = { volumes: ['./www:/www:ro', './data:/data'], env_file: '.env', secrets: ['key'], ...more };
      return { services: { ...site(8201, own).services, ...others }, secrets: { key: { file: 'key.txt' } } };
    }
    const sleeper = () => ({
      image: `${home.address}/site:1`,
      init: true,
      healthcheck: { test: 'true', interval: '1s' },
    });
    const STATE = 'cat /www/text /run/secrets/key /data/file /version; echo " $A"';

    beforeAll(async () => {
      home = new GitHome('togitr', '10.175.0.0/24', 1);
      await home.up();
      for (const version of ['1', '2']) await home.registry.push(`site:${version}`, { files: { version } });
      write({
        '.gitignore': '.env\nkey.txt\ndata\n*.local',
        ...{
          'notes/compose.yaml': notes({}, { old: sleeper() }),
          'notes/www/text': 'a',
          'notes/www/own.local': 'local',
        },
        ...{ 'notes/.env': 'A=1\nB=kept', 'notes/key.txt': 'k', 'notes/data/file': 'seed' },
        ...{ 'site/compose.yaml': site(8202), 'site/www/text': 'first' },
      });
      await home.must('up --wait', 'notes');
      await inNotes('printf d >/data/file');
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['git ls', 'ps -a --no-trunc', 'events'])
        report(await home.cli(args).then(({ stdout, stderr }) => stdout + stderr, String));
    });
    afterAll(() => home?.down());

    it('a failed update takes tag, variable, secret, bind, services and data back together', async () => {
      const broken = { image: `${home.address}/site:2`, command: ['sh', '-c', 'printf X >/data/file; exit 3'] };
      write({
        'notes/compose.yaml': notes(broken, { added: sleeper() }),
        ...{ 'notes/www/text': 'b', 'notes/.env': 'A=2\nB=kept', 'notes/key.txt': 'K' },
      });
      expect((await home.cli('up --dry-run', 'notes')).stderr).toContain('task-org compose update --files');
      expect(await home.cli(UPDATE, 'notes')).toMatchObject({
        code: 1,
        stdout: expect.stringContaining('was rolled back, with the data from before: web'),
      });
      expect(await inNotes(STATE)).toBe('akd1 1');
      expect((await home.containers()).map((one) => one.split('-')[1])).toEqual(['old', 'web']);
      const { files } = await home.cluster.fleet.request<StackFiles>('GET', '/v1/stacks/notes/files');
      expect(files.find(({ path }) => path === '.env')?.text).toBe('A=1\nB=kept');
    });

    it('a good update applies them all, and can be undone', async () => {
      write({ 'notes/compose.yaml': notes({ image: `${home.address}/site:2` }, { added: sleeper() }) });
      await home.must(UPDATE, 'notes');
      expect(await inNotes(`${STATE}; printf later >/data/file`)).toBe('bKd2 2');
      expect((await home.containers()).map((one) => one.split('-')[1])).toEqual(['added', 'web']);
      await home.must('compose update --rollback --with-data --yes', 'notes');
      expect(await inNotes(STATE)).toBe('akd1 1');
      write({ 'notes/compose.yaml': notes() });
      mkdirSync(join(home.server.work, 'notes/www/empty'));
      chmodSync(join(home.server.work, 'notes/www/text'), 0o664);
      chownSync(join(home.server.work, 'notes/www/text'), 1000, 1000);
      utimesSync(join(home.server.work, 'notes/www/text'), 4e9, 4e9);
      await home.must(UPDATE, 'notes');
    });

    it('owners, modes, times and ignored files do not keep a stack from being linked', async () => {
      const { url, command, flags } = home.server.https(home.lab.address(home.outside), 8443);
      server = await home.serve('https', command);
      home.server.push('Add the stacks');
      const before = await home.containers();
      await home.must(`git add home ${url} --monitor 1s`, '', ...flags);
      expect((await home.must('git sync')).match(/ deployed /g)).toHaveLength(2);
      expect(await home.restartedSince(before)).toEqual(['site']);
    });

    it('a changed configuration file is delivered, and what git lacks stays', async () => {
      const before = await home.containers();
      expect(await push({ 'notes/www/text': 'c' }, 'notes')).toMatchObject({ state: 'deployed' });
      expect(await inNotes(`${STATE}; cat /www/own.local; stat -c ' %a' /www/text`)).toBe('cKd1 2\nlocal 664');
      expect(await home.restartedSince(before)).toEqual(['notes']);
      expect(await home.lab.run(1, ['sh', '-c', 'docker inspect $(docker ps -q)'])).not.toContain('git-clones');
    });

    it('a commit of several stacks is compared without a failure', async () => {
      home.server.push('Both', { 'notes/www/other': '1', 'site/www/other': '1' });
      const { code, stderr } = await home.cli('git sync');
      expect([code, stderr.match(/.*is being checked: .*/g)]).toEqual([0, null]);
      expect([await home.get(8201, 'other'), await home.get(8202, 'other')]).toEqual(['1', '1']);
    });

    it('a clone changes a variable without a warning, and drops none without being asked', async () => {
      const plain = { 'site/compose.yaml': site(8202, { environment: { TOKEN: '$TOKEN' } }) };
      write({ ...plain, 'site/.env': 'TOKEN=first' });
      // These Compose files differ from git's.
      await home.must(`${UPDATE} --yes`, 'site');
      await push({ 'site/compose.yaml': site(8202, { environment: { TOKEN: '$TOKEN', MORE: '1' } }) }, 'site');
      const token = async () => (await home.must('exec site-web sh -c', '', 'echo $TOKEN')).trim();
      rmSync(join(home.server.work, 'site/.env'));
      const refused = { code: 1, stderr: expect.stringContaining('the file .env, the variable TOKEN') };
      expect([await home.cli(UPDATE, 'site'), await token()]).toMatchObject([refused, 'first']);
      write({ 'site/.env': 'TOKEN=second' });
      const updated = { code: 0, stderr: expect.not.stringContaining('warning') };
      expect([await home.cli(UPDATE, 'site'), await token()]).toMatchObject([updated, 'second']);
      await push({ 'site/compose.yaml': site(8202) }, 'site');
      write(plain);
      expect((await home.cli(`${UPDATE} --dry-run`, 'site')).stderr).toContain('has the Compose files of git:home');
      write({ 'site/compose.yaml': site(8202) });
    });

    it.skipIf(lacks('program:docker-compose'))(
      "an adopted writable folder gets git's files, and keeps the application's",
      async () => {
        const mounting = (volume: string) => ({ 'old/compose.yaml': site(8203, { volumes: [volume] }) });
        write({ ...mounting('./conf:/www'), 'old/conf/text': 'adopted' });
        await home.lab.run(1, ['sh', '-c', `cd ${home.server.work}/old && docker-compose up -d`]);
        await home.must('adopt old --yes');
        await push({}, 'old');
        const before = await home.containers();
        await home.must('git approve old --yes');
        expect([(await home.link('old')).state, await home.restartedSince(before)]).toEqual(['deployed', []]);
        await home.must('exec old-web sh -c', '', 'printf own >/www/data');
        expect(await push({ 'old/conf/text': 'pushed' }, 'old')).toMatchObject({ state: 'deployed' });
        expect([await home.get(8203, 'text'), await home.get(8203, 'data')]).toEqual(['pushed', 'own']);
        // Otherwise an edit in this clone would reach the container before its push.
        await home.must(`volume unmount ${home.server.work}/old/conf`);
        await home.must('exec old-web sh -c', '', 'printf edited >/www/text');
        expect(await push({ 'old/conf/text': 'again' }, 'old')).toMatchObject({
          state: 'held',
          detail: expect.stringContaining('the application and the project changed the same files'),
        });
        await home.must('git approve old --yes --use-project conf');
        expect([await home.get(8203, 'text'), await home.get(8203, 'data')]).toEqual(['again', 'own']);
        rmSync(join(home.server.work, 'old'), { recursive: true });
        await push({}, 'old');
        for (const args of ['compose -p old down', 'git sync']) await home.must(args);
      },
    );

    it("SOPS supplies some variables, and the cluster's others stay", async () => {
      const key = home.server.file('age.key');
      execFileSync('age-keygen', ['-o', key], { stdio: 'ignore' });
      const recipient = execFileSync('age-keygen', ['-y', key], { encoding: 'utf8' }).trim();
      const args = [
        '--encrypt',
        '--age',
        recipient,
        '--input-type',
        'dotenv',
        '--output-type',
        'dotenv',
        home.server.file('plain'),
      ];
      writeFiles(home.server.dir, { plain: 'A=secret\n' });
      const link = await push({ 'notes/.env.enc': execFileSync('sops', args) }, 'notes');
      expect(link).toMatchObject({ state: 'waiting', detail: expect.stringContaining('notes/.env.enc is encrypted') });
      await home.must(`git set home --sops-key-file ${key}`);
      await home.must('git sync');
      expect(await inNotes('echo $A $B')).toBe('secret kept');
    });

    it('an invalid file changes nothing, names its line, and holds up no other stack', async () => {
      const files = { 'notes/compose.yaml': 'services:\n  web:\n    ports: 5\n', 'site/www/text': 'second' };
      const before = await home.containers();
      expect(await push(files, 'notes')).toMatchObject({
        state: 'invalid',
        detail: expect.stringContaining('notes/compose.yaml:3'),
      });
      expect([await home.restartedSince(before), await home.get(8202, 'text')]).toEqual([['site'], 'second']);
    });

    it('a force-push back to the deployed files restarts nothing', async () => {
      const before = await home.containers();
      home.server.git('reset', '--quiet', '--hard', 'HEAD~1');
      expect(await push({ 'site/www/text': 'second' }, 'notes')).toMatchObject({ state: 'deployed' });
      expect(await home.restartedSince(before)).toEqual([]);
    });

    it('a renamed bind, a path of the machine and a link out of the repository deploy nothing', async () => {
      const before = await home.containers();
      const withVolume = (volume: string) => ({ 'notes/compose.yaml': notes({ volumes: ['./www:/www:ro', volume] }) });
      expect(await push(withVolume('./other:/data'), 'notes')).toMatchObject({
        state: 'held',
        detail: expect.stringContaining('would start without what the application wrote'),
      });
      const privileged = { 'notes/compose.yaml': notes(), 'site/compose.yaml': site(8202, { privileged: true }) };
      expect(await push(privileged, 'site')).toMatchObject({
        state: 'waiting',
        detail: expect.stringContaining('allow'),
      });
      await home.must('allow add privileged');
      expect(await push({}, 'site')).toMatchObject({
        state: 'held',
        detail: expect.stringContaining('more rights than a push'),
      });
      symlinkSync('/etc/hostname', join(home.server.work, 'site/link'));
      expect(await push({ 'site/compose.yaml': site(8202, { env_file: 'link' }) }, 'site')).toMatchObject({
        state: 'invalid',
        detail: expect.stringContaining('site/link leads out of the repository'),
      });
      await push({ 'site/compose.yaml': site(8202), 'site/link': null }, 'site');
      expect(await home.restartedSince(before)).toEqual([]);
    });

    it('a stopped stack stays stopped, and gets its commit once it is started', async () => {
      await home.must('compose -p site stop');
      expect(await push({ 'site/www/text': 'third' }, 'site')).toMatchObject({ state: 'waiting' });
      expect((await home.containers()).filter((one) => one.startsWith('site'))).toEqual([]);
      await home.must('compose -p site start');
      await expect.poll(async () => (await home.link('site')).state).toBe('deployed');
      expect(await home.get(8202, 'text')).toBe('third');
    });

    it('a sync does not undo a rollback', async () => {
      await push({ 'site/www/text': 'unwanted' }, 'site');
      await home.must('compose -p site update --rollback');
      expect(await push({ 'README.md': 'text' }, 'site')).toMatchObject({ state: 'failed' });
      expect(await home.get(8202, 'text')).toBe('third');
      await home.must('git retry site');
      expect(await home.get(8202, 'text')).toBe('unwanted');
    });

    it('a commit waits for approval with its difference, and then for its window', async () => {
      await home.must('git policy site --approval --window 1s --schedule', '', '0 4 29 2 *');
      expect(await push({ 'site/www/text': 'reviewed\n' }, 'site')).toMatchObject({ state: 'held' });
      expect(await home.must('git approve site --yes')).toMatch(/^\+reviewed$[\s\S]* waiting /m);
      expect(await home.get(8202, 'text')).toBe('unwanted');
      await home.must('git policy site --reset');
      await home.must('git sync');
      expect(await home.get(8202, 'text')).toBe('reviewed\n');
    });

    it('an edit in the page holds the stack, unless it is of a file that git lacks', async () => {
      async function edit(path: string, change: (text: string) => string): Promise<void> {
        const { fleet } = home.cluster;
        const { files, latest: basis } = await fleet.request<StackFiles>('GET', '/v1/stacks/notes/files');
        const edited = files.map((file) => (file.path === path ? { ...file, text: change(file.text) } : file));
        await fleet.request('PUT', '/v1/stacks/notes/updates/files', {
          files: edited,
          basis,
          update: { monitorMs: 0 },
        });
        await expect
          .poll(() => home.must('compose -p notes update --status'))
          .toMatch(/^STARTED.*\n\S+ +request +completed/);
        await home.cli('git sync');
      }
      await edit('.env', (text) => text.replace('B=kept', 'B=edited'));
      expect([(await home.link('notes')).state, await inNotes('echo $B')]).toEqual(['deployed', 'edited']);
      await edit('compose.yaml', (text) => text.replace('"init"', '"hostname": "edited", "init"'));
      expect(await push({ 'notes/www/text': 'e' }, 'notes')).toMatchObject({
        state: 'held',
        detail: expect.stringContaining('edited outside git'),
      });
      expect(await inNotes('hostname; cat /www/text')).toBe('edited\nc');
      await home.must('git approve notes --yes');
      expect(await inNotes('echo $B; cat /www/text')).toBe('edited\ne');
    });

    it('a renamed folder removes nothing, and name: keeps its stack', async () => {
      const before = await home.containers();
      renameSync(join(home.server.work, 'notes'), join(home.server.work, 'wiki'));
      expect(await push({}, 'notes')).toMatchObject({ state: 'missing' });
      expect(await home.link('wiki')).toMatchObject({
        state: 'invalid',
        next: expect.stringContaining('add name: notes'),
      });
      expect(await push({ 'wiki/compose.yaml': { name: 'notes', ...notes() } }, 'notes')).toMatchObject({
        state: 'deployed',
        path: 'wiki',
      });
      expect(await home.must('git ls --quiet')).toBe('notes\nsite\n');
      expect(await home.restartedSince(before)).toEqual([]);
    });

    it("a commit that is too large is reported, and a server's webhook brings its correction", async () => {
      const { server: git, cluster } = home;
      const error = async () => (await cluster.fleet.request<GitView>('GET', '/v1/git')).repositories[0]?.error;
      git.push(
        'Too much',
        Object.fromEntries(Array.from({ length: 257 }, (_, i) => [`big/${i}`, 'x'.repeat(2 ** 20)])),
      );
      expect(await home.cli('git sync')).toMatchObject({ code: 1, stderr: expect.stringContaining('256 MiB') });
      expect(await error()).toBeTruthy();
      git.git('rm', '-rq', 'big');
      git.push('Less', {});
      await cluster.fleet.request('POST', '/v1/git/repositories/home/poll', { ref: 'refs/heads/main', commits: [] });
      await expect.poll(error, { timeout: 30_000 }).toBeFalsy();
    });

    it('a refused token is tried once for each poll, and a restart needs no server', async () => {
      writeFiles(home.server.dir, { token: 'another' });
      expect(await home.cli('git sync')).toMatchObject({ code: 1, stderr: expect.stringContaining('--token-file') });
      expect(readFileSync(server.logFile, 'utf8').match(/^refused/gm)).toHaveLength(1);
      server.kill('SIGKILL');
      await home.lab.flush(1);
      await home.powerOff(1);
      await home.powerOn(1);
      await expect.poll(() => home.get(8201, 'text').catch(String)).toBe('e');
    });
  },
);
