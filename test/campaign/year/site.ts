import { appendFileSync, cpSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import type { ExecResult } from '#chaos/scenario/hosts/types.ts';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { GitServer } from '#test/fixtures/git-server.ts';
import { Home } from '#test/fixtures/home.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { Registry } from '#test/fixtures/registry.ts';
import { ShiftedClock } from '#test/fixtures/shifted-clock.ts';
import { PROJECTS } from './schedule.ts';

const COMMAND_MS = 330_000;
const IMAGE = 'home-service:1';
const BACKUP_EVERY = '5s';

export interface SiteOptions {
  readonly machines: number;
  /** The build under test. */
  readonly dist: string;
  readonly dir: string;
  readonly prefix: string;
  readonly subnet: string;
  /** The projects follow a repository. Release 0.6.0 cannot do that. */
  readonly followsGit: boolean;
}

/** An adopted home on two or three machines. One more host has the client, the registry and the git server, and a shared folder stands for a NAS. */
export class Site {
  readonly lab: HostLab;
  readonly fleet: Fleet;
  readonly home: Home;
  readonly machines: readonly number[];
  readonly #options: SiteOptions;
  readonly #outside: string;
  readonly #clocks = new Map<number, ShiftedClock>();
  #registry: Registry | undefined;
  #git: GitServer | undefined;
  #program: Buffer = Buffer.alloc(0);

  constructor(options: SiteOptions) {
    const { machines, dir, prefix, subnet } = options;
    this.#options = options;
    this.#outside = `${dir}-outside`;
    this.machines = Array.from({ length: machines }, (_, i) => i + 1);
    const engineArgs = ['--insecure-registry', subnet];
    this.lab = createHostLab({ hosts: machines + 1, dir, prefix, subnet, docker: true, engineArgs });
    this.fleet = new Fleet({
      socketPath: (host) => apiSocket(peerDataDir(this.lab, host)),
      launch: (host, { token }) => this.#launch(host, token),
    });
    this.home = new Home(this.lab, {
      ...{ projects: PROJECTS.length, warmUpMs: 100, peers: this.machines, isWatched: true, pauseMs: 400 },
      settings: { backup: BACKUP_EVERY },
      dir: this.path('projects'),
    });
  }

  /** Outside the hosts' disks, and visible on all of them. */
  readonly path = (...names: string[]): string => join(this.#outside, ...names);
  readonly clock = (host: number): ShiftedClock => this.#clocks.get(host) as ShiftedClock;
  readonly upMachines = (): number[] => this.machines.filter((host) => this.lab.isUp(host));
  readonly others = (host: number): number[] => this.machines.filter((one) => one !== host);
  readonly note = (text: string): void =>
    appendFileSync(this.path('transcript'), `${new Date().toISOString()} ${text}\n`);

  async up(): Promise<void> {
    const { lab, home, machines } = this;
    rmSync(this.#outside, { recursive: true, force: true });
    mkdirSync(this.path('nas', 'offsite'), { recursive: true });
    writeFileSync(
      this.path('peer.yaml'),
      JSON.stringify({ allow: [this.path('nas')], images: { registry: 'fallback' } }),
    );
    for (const host of machines) this.#clocks.set(host, new ShiftedClock(this.path(`clock-${host}`)));
    await lab.up();
    this.#registry = await Registry.start();
    const { address } = await this.#registry.serve(lab, machines.length + 1);
    await home.prepare(async (program) => {
      this.#program = program;
      await this.pushVersion(0);
      return `${address}/${IMAGE}`;
    });
    await this.fleet.form({ peers: machines.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    if (machines.length === 2) await this.must(1, ['cluster', 'tie-breaker', 'set', this.path('nas', 'tie')]);
    await home.createUnderDocker();
    await home.startUnderDocker();
    await this.must(1, ['adopt', '--all', '--yes']);
    for (const name of home.names) {
      // The originals are only removed once there is a backup.
      await this.must(1, ['backup', 'now', '--stack', name]);
      await this.must(1, ['adopt', name, '--remove-originals', '--yes']);
    }
    await this.must(1, [
      'offsite',
      'add',
      'nas',
      this.path('nas', 'offsite'),
      '--key-file',
      this.path('recovery-key'),
      '--schedule',
      '1m',
    ]);
    if (this.#options.followsGit) await this.#followGit();
    await this.must(1, ['offsite', 'now']);
    await home.startClient(machines, false);
    await lab.flush(1);
  }

  async down(): Promise<void> {
    this.home.stopClient();
    this.fleet.close();
    await this.lab.down();
    await this.#registry?.stop();
    rmSync(this.#outside, { recursive: true, force: true });
  }

  async #followGit(): Promise<void> {
    const outside = this.machines.length + 1;
    this.#git = new GitServer(this.path('git'));
    const { url, command, flags } = this.#git.https(this.lab.address(outside), 8443);
    const { logFile } = await this.lab.spawn(outside, 'git', command);
    await until('the git server listens', 60_000, async () => readFileSync(logFile, 'utf8').includes('listening'));
    this.commit('Add the projects');
    await this.must(1, ['git', 'add', 'home', url, ...flags, '--monitor', '3s']);
  }

  /** Pushes the projects' files as they are in their folders. */
  commit(subject: string): void {
    const files = this.home.names.map((name) => `${name}/compose.yaml`);
    const id = this.#git?.push(
      subject,
      Object.fromEntries(files.map((one) => [one, readFileSync(this.path('projects', one))])),
    );
    if (id !== undefined) this.note(`commit ${id.slice(0, 7)}: ${subject}`);
  }

  async pushVersion(version: number): Promise<void> {
    await this.#registry?.push(IMAGE, { files: { 'bin/home-service': this.#program, version: `${version}` } });
  }

  #peer(...args: string[]): string[] {
    const program = join(this.#options.dist, 'task-org-peer.js');
    return [process.execPath, program, '--data-dir', join(this.lab.homeInside, 'task-org'), ...args];
  }

  async #launch(host: number, token: string | undefined): Promise<void> {
    mkdirSync(peerDataDir(this.lab, host), { recursive: true, mode: 0o700 });
    const flags = ['--name', nodeName(host), '--config', this.path('peer.yaml'), ...(token ? ['--join', token] : [])];
    const env = { ...this.clock(host).env, TASKORG_IMAGES_REGISTRY: 'fallback' };
    await this.lab.spawn(host, 'task-org-peer', this.#peer(...flags), { env });
  }

  /** A command of the build under test, in the folder of `project`. On a machine that is off, it fails. */
  async cli(host: number, args: readonly string[], project = ''): Promise<ExecResult> {
    const command = [process.execPath, '--', join(this.#options.dist, 'task-org.js'), ...args];
    const env = { ...this.clock(host).env, TASKORG_DATA_DIR: join(this.lab.homeInside, 'task-org') };
    const result = await this.lab
      .exec(host, command, { cwd: this.path('projects', project), env, input: '', timeoutMs: COMMAND_MS })
      .catch((error: Error) => ({ code: 255, stdout: '', stderr: error.message }));
    if (!args.includes('json'))
      this.note(`node${host}$ task-org ${args.join(' ')}\n${result.stdout}${result.stderr}[exit ${result.code}]`);
    return result;
  }

  /** Returns the output, or throws. */
  async must(host: number, args: readonly string[], project = ''): Promise<string> {
    const { code, stdout, stderr } = await this.cli(host, args, project);
    if (code !== 0)
      throw new Error(`task-org ${args.join(' ')} exited with ${code}: ${(stderr || stdout).trim().slice(-600)}`);
    return stdout.trim();
  }

  /** Returns the time of the cut. */
  async powerOff(...hosts: number[]): Promise<number> {
    this.note(`power cut of ${hosts.map(nodeName)}`);
    this.fleet.setReachable(hosts, false);
    return await this.lab.kill(...hosts);
  }

  async powerOn(...hosts: number[]): Promise<void> {
    this.note(`boot of ${hosts.map(nodeName)}`);
    for (const host of hosts) await this.lab.start(host);
    await Promise.all(hosts.map((host) => this.fleet.restart(host)));
  }

  /** As the operating system does it. */
  async shutDown(host: number): Promise<void> {
    await this.lab.run(host, this.#peer('--shutdown'), { timeoutMs: COMMAND_MS });
    await this.lab.dockerd(host, 'stop');
    await this.lab.flush(host);
    await this.powerOff(host);
  }

  /** A machine that is off gets an empty disk, and joins under its former name. */
  async joinAnew(host: number): Promise<void> {
    await this.lab.wipe(host);
    await this.lab.start(host);
    const [member = 1] = this.others(host);
    const token = await until('a member gives a join token', 60_000, () => this.must(member, ['token']), 1000);
    await this.#launch(host, token);
    await this.fleet.ready(host);
  }

  /** Copies the transcript and the hosts' logs to a new directory, which it returns. */
  async saveEvidence(name: string): Promise<string> {
    for (const host of this.upMachines()) for (const args of [['status'], ['ps', '-a']]) await this.cli(host, args);
    const dir = `${this.#options.dir}-failed-${name.replaceAll(/[^A-Za-z0-9]/g, '-')}`;
    rmSync(dir, { recursive: true, force: true });
    cpSync(this.path('transcript'), join(dir, 'transcript'));
    for (const host of [...this.machines, this.machines.length + 1])
      cpSync(this.lab.paths(host).log, join(dir, `host-${host}`), { recursive: true });
    for (const what of ['tasks', 'backups', 'events']) {
      const answer = await this.fleet
        .client(this.upMachines()[0] ?? 1)
        .request('GET', `/v1/${what}`)
        .catch(String);
      writeFileSync(join(dir, `${what}.json`), JSON.stringify(answer, null, 1));
    }
    return dir;
  }
}
