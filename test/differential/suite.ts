import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, it } from 'vitest';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import type { Behaviour, Story } from './story.ts';

// Runs the same scripts with docker-compose on one lab host and with `task-org compose` on a cluster of others.

export const DIFFERENTIAL_NEEDS = [
  'lab',
  'program:docker-compose',
  'program:nft',
  'program:conntrack',
  'program:curl',
] as const;

/** Host paths that the cluster allows. */
export const ALLOWED = '/var/lib/stories';

const STEP_MS = 150_000;
const PRELUDE = `
# Only what a script prints on purpose is compared: the two programs word their progress differently.
quiet() { compose "$@" >&2 || echo "compose $* failed"; }
fails() { if "$@" >&2; then echo succeeded; else echo failed; fi; }
inside() { compose exec -T "$1" sh -c "$2" </dev/null; }
# Repeats a command until it prints $1, then prints its last output.
soon() {
  local want=$1 got end=$((SECONDS + 45)); shift
  until got=$("$@"); [ "$got" = "$want" ] || [ $SECONDS -ge $end ]; do sleep 0.3; done
  echo "$got"
}
running() { compose ps --services --status running | sort | xargs; }
count_logs() { compose logs "$1" | grep -c "$2"; }
fetch() { curl -sm 2 --noproxy '*' "http://$ADDRESS:$1"; }
`;

export interface SuiteOptions {
  readonly prefix: string;
  readonly subnet: string;
  /** Size of the cluster. The commands run on its first machine. */
  readonly machines: number;
  readonly stories: readonly Story[];
}

export function compareWithDocker({ prefix, subnet, machines, stories }: SuiteOptions): void {
  const [ours, reference] = [1, machines + 1];
  const lab = createHostLab({ hosts: reference, dir: join(tmpdir(), prefix), prefix, subnet, docker: true });
  const fleet = fleetOnHosts(lab, () => [
    '--set',
    `allow=${ALLOWED},unconfined,host-cgroup`,
    '--set',
    'images.registry=fallback',
  ]);

  function write(host: number, path: string, text: string, mode = 0o644): void {
    const file = join(lab.paths(host).home, path);
    mkdirSync(dirname(file), { recursive: true });
    writeFileSync(file, text, { mode });
  }

  beforeAll(async () => {
    await lab.up();
    await Promise.all([ours, reference].map((host) => lab.loadImage(host, busyboxImage())));
    const taskOrg = `${process.execPath} ${join(dirname(peerProgram()), 'task-org.js')} --data-dir ${lab.homeInside}/task-org`;
    write(ours, 'bin/compose', `#!/bin/sh\nexec ${taskOrg} compose "$@"\n`, 0o755);
    write(reference, 'bin/compose', `#!/bin/sh\nexec ${requireTool('docker-compose', 'docker-compose')} "$@"\n`, 0o755);
    await fleet.form({ peers: machines, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  });
  afterAll(async () => {
    fleet.close();
    await lab.down();
  });

  async function play(host: number, story: Story, { script }: Behaviour) {
    const { stdout, stderr } = await lab.exec(host, ['bash', '-c', `PATH=$HOME/bin:$PATH${PRELUDE}${script}`], {
      cwd: join(lab.homeInside, story.name),
      env: {
        ADDRESS: lab.address(host),
        CONTAINER_CGROUP: lab.containerCgroup(host),
        DOCKER_BUILDKIT: '0',
        NO_COLOR: '1',
      },
      input: '',
      timeoutMs: STEP_MS,
    });
    // A script cannot restart its own host's engine, so it leaves a request.
    const request = join(lab.paths(host).run, 'restart-engine');
    if (story.alone && existsSync(request) && readFileSync(request, 'utf8') !== '') {
      writeFileSync(request, '');
      await lab.dockerd(host, 'stop');
      await lab.dockerd(host, 'start');
    }
    return { printed: stdout.trim(), stderr };
  }

  for (const story of stories)
    describe(story.name, { concurrent: !story.alone }, () => {
      let announced = '';
      beforeAll(() => {
        for (const host of [ours, reference])
          for (const [path, text] of Object.entries(story.files)) write(host, join(story.name, path), text);
      });
      for (const behaviour of story.behaviours)
        it(behaviour.name, { concurrent: false, timeout: STEP_MS + 30_000 }, async ({ expect }) => {
          const [docker, taskOrg] = await Promise.all([
            play(reference, story, behaviour),
            play(ours, story, behaviour),
          ]);
          announced += taskOrg.stderr;
          expect.soft(docker.printed, `under docker-compose\n${docker.stderr}`).toBe(behaviour.prints);
          const { prints } = behaviour.difference ?? behaviour;
          expect(taskOrg.printed, `under task-org\n${taskOrg.stderr}`).toBe(prints);
          if (!behaviour.difference) return;
          expect(announced).toContain(behaviour.difference.announcement);
          const [, differences] = readFileSync('docs/compose.md', 'utf8').split('\n## Differences from Docker\n');
          expect(differences).toContain(behaviour.difference.manual);
        });
    });
}
