import { mkdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { releaseDist } from '#test/fixtures/releases.ts';

// Release 0.8.0 adopts one project and deploys another, and leaves their folders outdated. The owner has changed some of those since.

const RELEASED = releaseDist('0.8.0');
const CURRENT = dirname(peerProgram());
const WAIT = { timeout: 120_000, interval: 500 };

describe.skipIf(lacks('soak', 'release', 'lab', 'volumes', 'live-folders', 'program:docker-compose'))(
  'the outdated folders of 0.8.0',
  { timeout: 400_000 },
  () => {
    const prefix = 'tostale';
    const lab = createHostLab({ hosts: 1, dir: join(tmpdir(), prefix), prefix, subnet: '10.226.8.0/24', docker: true });
    const app = new ExampleApp(lab);
    const dataDir = join(lab.homeInside, 'task-org');
    const data = join(lab.homeInside, 'appdata');
    let peer: HostProcess;
    let dist = RELEASED;
    const fleet = new Fleet({
      socketPath: (node) => apiSocket(peerDataDir(lab, node)),
      launch: async (node, options) => {
        mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
        const command = peerCommand({ dataDir, name: nodeName(node), ...options });
        peer = await lab.spawn(node, 'peer', command.with(1, join(dist, 'task-org-peer.js')));
      },
    });
    async function sh(folder: string, lines: string): Promise<string> {
      const client = `task-org() { ${process.execPath} ${join(dist, 'task-org.js')} --data-dir ${dataDir} "$@"; }`;
      return (await app.script(1, `${client}; mkdir -p ${folder}; cd ${folder}\n${lines}`, lab.homeInside)).trim();
    }
    const write = (project: string, volumes: string[]) => {
      const service = {
        image: BUSYBOX_IMAGE,
        command: 'sleep 9999',
        stop_signal: 'SIGKILL',
        restart: 'always',
        volumes,
      };
      return sh(project, `cat >compose.yaml <<'END'\n${JSON.stringify({ services: { app: service } })}\nEND`);
    };
    const started = () => sh('.', "docker ps -q | xargs docker inspect -f '{{.Id}} {{.State.StartedAt}}' | sort");
    let containers: string;

    beforeAll(async () => {
      await lab.up();
      await lab.loadImage(1, busyboxImage());
      await fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      await write('shop', [`${data}/same:/same`, `${data}/edited:/edited`, './small:/small']);
      await write('wiki', ['./pages:/pages']);
      const fill = `for d; do mkdir -p $d; echo old | tee $d/a $d/b; done`;
      await sh(
        'shop',
        `set -- ${data}/same ${data}/edited small ../wiki/pages; ${fill}; docker compose up -d; task-org adopt -y`,
      );
      await sh('shop', "task-org exec app sh -c 'echo new | tee /same/a /edited/a /small/a /small/b'");
      await sh('wiki', "task-org up -d --wait; task-org exec app sh -c 'echo new >/pages/a'");
      await sh('.', `echo mine | tee ${data}/edited/b shop/small/b wiki/pages/b`);
      containers = await started();
      dist = CURRENT;
      peer.kill('SIGTERM');
      await peer.exited;
      await fleet.restart(1);
    }, 400_000);
    afterAll(async () => {
      fleet.close();
      await lab.down();
    });

    it('show the present files of the adopted project after the upgrade, without a command or a restart', async () => {
      await expect.poll(() => sh('.', `cat ${data}/same/a ${data}/edited/a shop/small/a`), WAIT).toBe('new\nnew\nnew');
      expect(await started()).toBe(containers);
    });

    it('keep each changed original in view, and status names it', async () => {
      expect(await sh('.', `cat ${data}/edited/b ${data}/edited.before-live-*/b; ls ${data} | wc -l`)).toBe(
        'old\nmine\n3',
      );
      expect((await sh('shop', 'cat small/b*')).split('\n').sort()).toEqual(['mine', 'new']);
      await expect.poll(() => app.status(1), WAIT).toMatch(/(?=.*edited\.before-live-)(?=.*small\/b)/s);
    });

    it('of a deployed project get its present files with the next up, which delivers their edits', async () => {
      await sh('wiki', 'task-org up -d --wait');
      expect(await sh('wiki', 'cat pages/a pages/b; task-org exec app cat /pages/b')).toBe('new\nmine\nmine');
    });
  },
);
