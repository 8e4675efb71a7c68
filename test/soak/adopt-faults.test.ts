import { existsSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { commandLine, onlyChild, signalPid } from '#chaos/scenario/hosts/processes.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { isAgentCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Each test brings one project to each step of `adopt`, holds it there, and then causes one fault. A client writes throughout,
// through two machines. The client's record and the hosts' engines judge the outcome.

const [SOURCE, OTHER, CLIENT] = [1, 2, 3];
const WAIT_MS = 180_000;
const STEPS = ['first-copy', 'stopping', 'last-copy', 'asked', 'health'] as const;
type Step = (typeof STEPS)[number];
type Side = 'cluster' | 'docker';

/** Acknowledges a number once it is flushed to the bind and to the volume. It does not stop while /tmp/slow exists. */
const SERVER = `rm -f /tmp/slow /tmp/stopping; mkdir -p /tmp/www/cgi-bin; cd /tmp/www
cat >cgi-bin/add <<'END'
#!/bin/sh
for file in /bind/rows /data/rows; do printf '\\n%s\\n' $QUERY_STRING >>$file && sync $file || exit; done
printf '\\r\\nok %s\\n' $QUERY_STRING
END
chmod +x cgi-bin/add
trap 'touch /tmp/stopping; while [ -e /tmp/slow ]; do sleep 0.5; done; exit' TERM
httpd -f & wait`;

const service = (port: number) => ({
  image: BUSYBOX_IMAGE,
  command: ['sh', '-c', SERVER.replaceAll('$', '$$$$')],
  restart: 'always',
  stop_grace_period: '9m',
  ports: [`${port}:80`],
  volumes: ['./bind:/bind', 'data:/data'],
  // Docker's own container is always healthy.
  healthcheck: { test: 'test -z "$$TASKORG_GENERATION" -o ! -e /data/unhealthy', interval: '3s', retries: 1000 },
});

const prefix = 'toadflt';
const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.188.0.0/24', docker: true });
const cluster = new OurCluster(lab, HOSTS);
const app = new ExampleApp(lab);
let nextPort = 8000;

class Project {
  readonly name: string;
  readonly step: Step;
  readonly #port = nextPort++;
  #client: HostProcess | undefined;
  #command: HostProcess | undefined;
  #hasExited = false;

  constructor(fault: string, step: Step) {
    this.name = `${fault}-${step}`;
    this.step = step;
  }

  get output(): string {
    return this.#command ? readFileSync(this.#command.logFile, 'utf8') : '';
  }

  get #acknowledged(): string[] {
    return (this.#client && readFileSync(this.#client.logFile, 'utf8').match(/(?<=^ok )\d+(?=\n)/gm)) ?? [];
  }

  get #journal(): string {
    return join(peerDataDir(lab, SOURCE), 'moves', `${this.name}.json`);
  }

  sh(lines: string): Promise<string> {
    return app.script(SOURCE, `mkdir -p ${this.name}; cd ${this.name}\n${lines}`, lab.homeInside);
  }

  async create(): Promise<void> {
    const file = JSON.stringify({ services: { app: service(this.#port) }, volumes: { data: {} } });
    const holds = { stopping: '/tmp/slow', health: '/data/unhealthy' }[this.step as string] ?? '';
    await this.sh(`cat >compose.yaml <<'FILE'\n${file}\nFILE
      mkdir bind; head -c 4M /dev/urandom >bind/large; md5sum <bind/large >bind/sum; docker compose up -d`);
    const urls = [SOURCE, OTHER].map((host) => `http://${lab.address(host)}:${this.#port}/cgi-bin/add`);
    const loop =
      'while sleep 0.3; do for url; do n=$((n+1)); busybox timeout 3 busybox wget -Y off -qO- $url?$n; done; done';
    this.#client = await lab.spawn(CLIENT, `client-${this.name}`, ['sh', '-c', loop, 'sh', ...urls]);
    await this.moreWrites();
    if (holds !== '') await this.sh(`docker exec ${this.name}-app-1 touch ${holds}`);
    await lab.flush(SOURCE);
  }

  /** The container holds two of the steps. In the others the command is suspended. */
  async adoptUntilStep(...flags: string[]): Promise<void> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const args = ['--data-dir', `${lab.homeInside}/task-org`, 'adopt', '-y', '--wait-timeout', '900', ...flags];
    const cwd = `${lab.homeInside}/${this.name}`;
    // Below a shell, because nsenter suspends itself with its child.
    const shell = ['sh', '-c', '"$@"; exit $?', 'sh'];
    this.#command = await lab.spawn(SOURCE, `adopt-${this.name}`, [...shell, ...program, ...args], { cwd });
    void this.#command.exited.then(() => (this.#hasExited = true));
    const isReached = {
      'first-copy': () => this.output.includes('while Docker runs the project'),
      stopping: async () =>
        existsSync(this.#journal) &&
        (await lab.exec(SOURCE, ['docker', 'exec', `${this.name}-app-1`, 'test', '-e', '/tmp/stopping'])).code === 0,
      'last-copy': () => this.output.includes('copying the rest'),
      asked: () => /"asked"|"started"/.test(readFileSync(this.#journal, 'utf8')),
      health: () => this.output.includes('app: running'),
    }[this.step];
    await until(`${this.name} reaches its step`, WAIT_MS, () => this.#hasExited || isReached(), 5);
    expect(this.#hasExited, this.output).toBe(false);
    if (this.step !== 'stopping' && this.step !== 'health') this.signal('SIGSTOP');
  }

  signal(signal: NodeJS.Signals): void {
    const pid = this.#command && onlyChild(this.#command.pid);
    if (pid !== undefined) signalPid(pid, signal);
  }

  async exited(): Promise<void> {
    await until(`the command of ${this.name} ends`, WAIT_MS, () => this.#hasExited);
  }

  async moreWrites(): Promise<void> {
    const wanted = this.#acknowledged.length + 2;
    await until(`${this.name} acknowledges writes`, WAIT_MS, () => this.#acknowledged.length >= wanted, 200);
  }

  /** Lets the container stop, or become healthy. */
  async release(): Promise<void> {
    for (const host of HOSTS.filter((one) => lab.isUp(one)))
      for (const name of await lab.runningContainers(host))
        if (name.includes(`${this.name}-app`))
          await lab.exec(host, ['docker', 'exec', name, 'rm', '-f', '/tmp/slow', '/data/unhealthy']);
  }

  async settle(): Promise<void> {
    const isSettled = async (): Promise<boolean> => {
      const wasSettled = this.#hasExited && !existsSync(this.#journal);
      if (this.step === 'stopping' || this.step === 'health') await this.release();
      return wasSettled;
    };
    await until(`${this.name} is settled`, WAIT_MS, isSettled, 1000);
  }

  /** One container runs, it has every acknowledged write, and Docker's starts at boot only if it is that one. */
  async expectOneSide(): Promise<Side> {
    await this.moreWrites();
    const expected = this.#acknowledged;
    const containers = await lab.findRunning(HOSTS, `${this.name}-app`);
    expect(containers).toHaveLength(1);
    const { host, name } = containers[0] ?? expect.unreachable();
    const exec = (script: string) => lab.runInContainer(host, name, ['sh', '-ec', script]);
    for (const script of ['md5sum </bind/large | cmp - /bind/sum; cat /bind/rows', 'cat /data/rows']) {
      const rows = new Set((await exec(script)).split('\n'));
      expect(expected.filter((n) => !rows.has(n))).toEqual([]);
    }
    const side = name.startsWith('taskorg-') ? 'cluster' : 'docker';
    if (lab.isUp(SOURCE))
      expect(await this.sh(`docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' ${this.name}-app-1`)).toBe(
        side === 'docker' ? 'always\n' : 'no\n',
      );
    return side;
  }

  /** Returns the side that ran after the fault. */
  async expectRecovery(): Promise<Side> {
    await this.settle();
    const side = await this.expectOneSide();
    if (side === 'docker') {
      await this.sh('task-org adopt -y');
      expect(await this.expectOneSide()).toBe('cluster');
    }
    report(`${this.name}: ${side}`);
    return side;
  }

  async remove(): Promise<void> {
    this.#client?.kill('SIGKILL');
    if (!this.#hasExited) this.signal('SIGKILL');
    await this.sh(`set +e; task-org compose -p $(basename $PWD) down -v -y -t 0; docker compose down -v -t 0; true`);
  }
}

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:docker-compose'))('adopt', { timeout: 900_000 }, () => {
  let projects: Project[] = [];

  /** Lets every project finish, so that one run shows all failures. */
  async function each<T>(work: (project: Project) => Promise<T>): Promise<T[]> {
    const results = await Promise.allSettled(projects.map(work));
    const failures = results.flatMap((one, i) =>
      one.status === 'rejected' ? `${projects[i]?.name}: ${one.reason}` : [],
    );
    expect(failures.join('\n')).toBe('');
    return results.flatMap((one) => (one.status === 'fulfilled' ? [one.value] : []));
  }

  async function reach(fault: string, steps: readonly Step[] = STEPS, ...flags: string[]): Promise<void> {
    projects = steps.map((step) => new Project(fault, step));
    await each((project) => project.create());
    await each((project) => project.adoptUntilStep(...flags));
  }

  function signalAll(...signals: NodeJS.Signals[]): void {
    for (const project of projects) for (const signal of signals) project.signal(signal);
  }

  const recover = (): Promise<Side[]> => each((project) => project.expectRecovery());
  const EITHER = expect.any(String);

  beforeAll(async () => {
    await lab.up();
    await lab.loadImage(SOURCE, busyboxImage());
    await cluster.form();
  }, 400_000);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') {
      for (const { name, output } of projects) report(`--- ${name}\n${output.replace(/.*Expected downtime/s, '')}`);
      const lines = 'set +e; task-org ps -a --no-trunc; task-org status; docker ps -a; cat task-org/moves/*.json; true';
      report(await app.script(lab.isUp(SOURCE) ? SOURCE : OTHER, lines, lab.homeInside).catch(String));
    }
    if (!lab.isUp(SOURCE)) await cluster.restore(SOURCE);
    await each((project) => project.remove());
  }, 400_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('survives a kill of the command', async () => {
    await reach('kill');
    signalAll('SIGKILL');
    expect(await projects[0]?.sh('! task-org status')).toContain('next: task-org adopt kill-first-copy');
    expect(await recover()).toEqual(['docker', 'docker', EITHER, EITHER, 'cluster']);
  });

  it('survives a power cut', async () => {
    await reach('power');
    cluster.fleet.setReachable([SOURCE], false);
    await lab.kill(SOURCE);
    // A stack that has started does not wait for the machine.
    const started = projects.at(-1) ?? expect.unreachable();
    await started.expectOneSide();
    await cluster.restore(SOURCE);
    expect(await recover()).toEqual(['docker', 'docker', EITHER, EITHER, 'cluster']);
  });

  it("survives a kill of the peer's agent", async () => {
    await reach('agent');
    const agents = lab.pids(SOURCE).filter((pid) => isAgentCommand(commandLine(pid)));
    expect(agents).toHaveLength(1);
    for (const pid of agents) signalPid(pid, 'SIGKILL');
    signalAll('SIGCONT');
    await recover();
  });

  it('goes back to Docker after Ctrl-C', async () => {
    await reach('interrupt');
    signalAll('SIGINT', 'SIGCONT');
    await each(async (project) => (project.step === 'stopping' ? project.settle() : project.exited()));
    expect(await recover()).toEqual(['docker', 'docker', EITHER, EITHER, 'docker']);
  });

  it('goes back to Docker if a service never becomes healthy', async () => {
    await reach('unhealthy', ['health'], '--wait-timeout', '30');
    await each(async (project) => {
      await project.exited();
      expect(project.output).toContain('is under Docker again, as before');
      await expect(project.sh('task-org compose start')).rejects.toThrow('went back to Docker');
      await expect(project.sh('task-org up -d')).rejects.toThrow('went back to Docker');
    });
    expect(await recover()).toEqual(['docker']);
  });

  it("leaves Docker's project working when the disk fills during the copy", async () => {
    await reach('full', ['first-copy', 'last-copy']);
    const filler = `${lab.homeInside}/filler`;
    // What is left is less than the copy's reserve, and enough for the project.
    await lab.run(SOURCE, [
      'sh',
      '-c',
      'fallocate -l $(($(df --output=avail -B1 "$HOME" | tail -1) - 300000000)) $0',
      filler,
    ]);
    try {
      signalAll('SIGCONT');
      await each(async (project) => {
        await project.settle();
        if ((await project.expectOneSide()) === 'docker') expect(project.output).toContain('is nearly full');
        else expect(project.step).toBe('last-copy');
      });
    } finally {
      await lab.run(SOURCE, ['rm', filler]);
    }
    await recover();
  });

  it('survives a disk without any free space', async () => {
    await reach('nospace');
    await lab.disk(SOURCE, 'fill');
    try {
      signalAll('SIGCONT');
      await projects[0]?.exited();
    } finally {
      await lab.disk(SOURCE, 'free');
    }
    await recover();
  });
});
