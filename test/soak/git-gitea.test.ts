import { execFileSync } from 'node:child_process';
import { readFileSync, realpathSync } from 'node:fs';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { GitHome, siteProject } from '#test/fixtures/git-home.ts';
import { type Files, writeFiles } from '#test/fixtures/git-server.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS } from '#test/fixtures/registry.ts';

// Gitea is a stack of the cluster, and serves the repository that has its own Compose file.

const WAIT = { timeout: 240_000, interval: 500 };
const PASSWORD = 'password-for-the-tests';
const SETTINGS = `RUN_USER = root
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
WORK_PATH = /data
[server]
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[repository]
ENABLE_PUSH_CREATE_USER = true
SCRIPT_TYPE = sh
[cron.update_checker]
ENABLED = false
`;
const START = `#!/bin/sh
export HOME=/data USER=root
[ -e /data/app.ini ] || {
  cp /app.ini /data/ && gitea -c /data/app.ini migrate &&
    gitea -c /data/app.ini admin user create --username owner --password ${PASSWORD} --email owner@example.org --must-change-password=false
}
exec gitea -c /data/app.ini web
`;

function giteaFiles(): Record<string, string | Buffer> {
  const [gitea, git] = [requireTool('gitea', 'gitea'), '/usr/bin/git'];
  const libraries = execFileSync('ldd', [gitea, git], { encoding: 'utf8' }).match(/\/\S+(?= \(0x)/g) ?? [];
  const read = (path: string): Buffer => readFileSync(realpathSync(path));
  return {
    ...Object.fromEntries(libraries.map((path) => [path.slice(1), read(path)])),
    ...{ 'bin/gitea': read(gitea), 'bin/git': read(git), 'usr/bin/env': '#!/bin/sh\nexec /bin/env "$@"\n' },
    ...{ 'app.ini': SETTINGS, start: START },
  };
}

describe.skipIf(lacks('lab', 'volumes', 'program:nft', REGISTRY_NEEDS, 'program:gitea', 'file:/usr/bin/git'))(
  'a git server that is a stack',
  { timeout: 600_000 },
  () => {
    let home: GitHome;
    const gitea = (more: object = {}) => ({
      services: {
        server: {
          image: `${home.address}/gitea:1`,
          restart: 'unless-stopped',
          ports: ['3000:3000'],
          volumes: ['data:/data'],
          healthcheck: { test: 'wget -qO- 127.0.0.1:3000/api/healthz', interval: '2s', retries: 60 },
          ...more,
        },
      },
      volumes: { data: {} },
      'x-task-org': { replication: 'sync' },
    });
    async function push(subject: string, files: Files = {}): Promise<string> {
      const id = home.server.push(subject, files);
      const url = `http://owner:${PASSWORD}@${home.lab.address(home.anyHost())}:3000/owner/home.git`;
      const command = ['git', '-c', 'http.proxy=', '-C', home.server.work, 'push', '--quiet', url, 'HEAD:main'];
      await expect.poll(() => home.lab.exec(home.outside, command), WAIT).toMatchObject({ code: 0 });
      return id;
    }

    beforeAll(async () => {
      home = new GitHome('togitea', '10.177.0.0/24', 3);
      await home.up();
      await Promise.all([
        home.registry.push('gitea:1', { files: giteaFiles(), command: ['/start'] }),
        home.registry.push('site:1'),
      ]);
      writeFiles(home.server.work, {
        'gitea/compose.yaml': gitea(),
        'site/compose.yaml': siteProject(home.address, 8101),
      });
      await home.must('up --wait', 'gitea');
    }, 600_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['git ls', 'ps -a --no-trunc', 'compose -p gitea logs -n 20'])
        report(await home.cli(args).then(({ stdout, stderr }) => stdout + stderr, String));
    });
    afterAll(() => home?.down());

    it('is linked without a restart, and deploys another stack', async () => {
      await push('Add the stacks', { 'site/www/text': 'first' });
      writeFiles(home.server.dir, { token: PASSWORD });
      const before = await home.containers();
      const flags = `--username owner --token-file ${home.server.file('token')} --monitor 2s --interval 5s`;
      await home.must(`git add home http://127.0.0.1:3000/owner/home.git ${flags}`);
      expect((await home.must('git sync')).match(/ deployed /g)).toHaveLength(2);
      expect(await home.restartedSince(before)).toEqual(['site']);
    });

    it('comes back by itself from a commit that wipes it', async () => {
      const id = await push('Break the server', {
        'gitea/compose.yaml': gitea({ command: ['sh', '-c', 'rm -r /data/*; exit 1'] }),
      });
      await expect.poll(() => home.link('gitea'), WAIT).toMatchObject({ state: 'failed', latest: { id } });
      const repair = await push('Repair the server', { 'gitea/compose.yaml': gitea({ environment: { A: '1' } }) });
      await expect.poll(() => home.link('gitea'), WAIT).toMatchObject({ state: 'deployed', deployed: { id: repair } });
    });

    it('is followed on after the master has lost power in an update', async () => {
      await expect.poll(() => home.must('volume ls'), WAIT).toMatch(/in sync 2\/2/);
      const id = await push('Change the text', { 'site/www/text': 'second' });
      await expect.poll(async () => (await home.link('site')).state, WAIT).toBe('deploying');
      await home.powerOff(await home.cluster.master());
      await expect.poll(() => home.link('site'), WAIT).toMatchObject({ state: 'deployed', deployed: { id } });
      await push('Change it again', { 'site/www/text': 'third' });
      await expect.poll(() => home.get(8101, 'text').catch(String), WAIT).toBe('third');
    });
  },
);
