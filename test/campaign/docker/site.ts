import { appendFileSync, cpSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { stringify } from 'yaml';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { batch } from '#chaos/scenario/hosts/switch.ts';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { loadImages } from '#test/fixtures/example-images.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { writeFiles } from '#test/fixtures/git-server.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import type { Call, Sides } from './history.ts';
import { IMAGES } from './images.ts';
import { composeFile, configFiles, OUTSIDE, plainService, type Project, RECORDER_PORT } from './project.ts';

export type Side = keyof Sides<unknown>;

/** The member in another home. All other hosts share a LAN. */
export const AWAY = 3;
export const DOCKER = 4;
/** Has the clients and the recording server. */
export const CLIENTS = 5;
/** The owner works on the first host of each side. */
export const HOSTS = { docker: [DOCKER], ours: [1, 2, AWAY] } as const;
/** A router forwards an outsider's connections, so they arrive with this address. */
export const OUTSIDER_ADDRESS = '198.51.100.7';
/** The name of another stack, which runs throughout. */
export const NEIGHBOUR = 'neighbour';

export const DOCKER_NEEDS = [
  'lab',
  'volumes',
  'program:nft',
  'program:docker-compose',
  'program:curl',
  'program:setpriv',
] as const;

const COMMAND_MS = 240_000;
/** The product's default, which the lab otherwise overrides. */
const ENV = { TASKORG_IMAGES_REGISTRY: 'fallback' };
const RECORDER = `http.createServer((request, reply) => {
  fs.writeSync(1, request.socket.remoteAddress + request.url + '\\n');
  reply.end();
}).listen(${RECORDER_PORT}, '${OUTSIDE}', () => console.log('listening'))`;

export interface SiteOptions {
  /** The build under test. */
  readonly dist: string;
  readonly dir: string;
  readonly prefix: string;
  readonly subnet: string;
}

export async function onBothSides<T>(act: (side: Side) => Promise<T>): Promise<Sides<T>> {
  const [docker, ours] = await Promise.all([act('docker'), act('ours')]);
  return { docker, ours };
}

/** A cluster of three with default settings, a host with only Docker, and one for the outside world. */
export class Site {
  readonly lab: HostLab;
  /** The network namespace of the other home's router. */
  readonly router: string;
  /** The member that is off or cut off. */
  absent: number | undefined;
  readonly #fleet: Fleet;
  readonly #options: SiteOptions;

  constructor(options: SiteOptions) {
    const { dir, prefix, subnet } = options;
    this.#options = options;
    this.router = `${prefix}-r${AWAY}`;
    const sites = { [AWAY]: { nat: 'masquerade' } } as const;
    this.lab = createHostLab({ hosts: CLIENTS, dir, prefix, subnet, docker: true, sites });
    this.#fleet = new Fleet({
      socketPath: (host) => apiSocket(peerDataDir(this.lab, host)),
      launch: (host, { token }) => this.#launch(host, token),
    });
    this.#fleet.hasDefaults = true;
  }

  /** Those that are neither off nor cut off. */
  readonly present = (side: Side): number[] =>
    HOSTS[side].filter((host) => this.lab.isUp(host) && host !== this.absent);
  readonly folder = (side: Side, name: string): string => join(this.lab.paths(HOSTS[side][0]).home, name);
  readonly note = (text: string): void =>
    appendFileSync(this.#log('transcript'), `${new Date().toISOString()} ${text}\n`);

  async up(): Promise<void> {
    const { lab } = this;
    await lab.up();
    for (const address of [OUTSIDE, OUTSIDER_ADDRESS])
      await lab.run(CLIENTS, ['ip', 'address', 'add', `${address}/32`, 'dev', 'eth0']);
    await this.#routeToRecorder();
    await lab.spawn(CLIENTS, 'calls', [process.execPath, '-e', RECORDER]);
    await Promise.all([
      lab.dockerd(CLIENTS, 'stop'),
      loadImages(lab, [HOSTS.ours[0], DOCKER], IMAGES),
      this.#fleet.form({ peers: HOSTS.ours.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' }),
      until('the recorder listens', COMMAND_MS, () => readFileSync(this.#log('calls'), 'utf8').includes('listening')),
    ]);
    const services = [{ ...plainService('app', 'server'), restart: 'always' as const }];
    await onBothSides(async (side) => {
      await this.write(side, NEIGHBOUR, { services, hasNetworks: false, waits: false, edition: 0 });
      await this.mustCompose(side, NEIGHBOUR, ['up', '-d']);
    });
  }

  async down(): Promise<void> {
    this.#fleet.close();
    await this.lab.down();
  }

  /** Writes the files that differ from `before`, as an editor would. */
  async write(side: Side, name: string, project: Project, before?: Project): Promise<void> {
    const file = stringify(composeFile(project, name));
    const files = {
      ...(before && stringify(composeFile(before, name)) === file ? {} : { 'compose.yaml': file }),
      ...(before?.edition === project.edition ? {} : configFiles(project.edition)),
    };
    if (Object.keys(files).length === 0) return;
    if (side === 'ours' && before === undefined) this.note(`${name}/compose.yaml\n${file}`);
    writeFiles(this.folder(side, name), files);
    await this.lab.flush(HOSTS[side][0]);
  }

  /** Runs a Compose command in the project's folder, and returns its exit code. */
  compose(side: Side, name: string, args: readonly string[]): Promise<number> {
    const program = side === 'ours' ? this.#cli('compose') : [requireTool('docker-compose', 'docker-compose')];
    return this.#exec(HOSTS[side][0], program, args, name);
  }

  async mustCompose(side: Side, name: string, args: readonly string[]): Promise<void> {
    const code = await this.compose(side, name, args);
    if (code !== 0) throw new Error(`compose ${args.join(' ')} of ${name} exited with ${code} on the side '${side}'`);
  }

  calls(side: Side, name: string): Call[] {
    const calls = readFileSync(this.#log('calls'), 'utf8').matchAll(new RegExp(`^(.+)/${name}/(.+)/(.+)\\n`, 'gm'));
    return [...calls]
      .filter(([, from]) => (from === this.lab.address(DOCKER)) === (side === 'docker'))
      .map(([, , service = '', instance = '']) => ({ service, instance }));
  }

  async powerOff(host: number): Promise<void> {
    // Docker is the reference for what is flushed, so it must not lose its own records.
    if (host === DOCKER) await this.lab.flush(host);
    else this.absent = host;
    this.#fleet.setReachable([host], false);
    await this.lab.kill(host);
  }

  async powerOn(host: number): Promise<void> {
    await this.lab.start(host);
    if (host === DOCKER) return;
    if (host === AWAY) await this.#routeToRecorder();
    await this.#fleet.restart(host);
    await this.#untilWhole();
  }

  /** As the operating system does it. */
  async reboot(host: number): Promise<void> {
    if (host !== DOCKER) await this.lab.run(host, this.#peer('--shutdown'), { timeoutMs: COMMAND_MS });
    await this.lab.dockerd(host, 'stop');
    await this.lab.flush(host);
    await this.powerOff(host);
    await this.powerOn(host);
  }

  /** The member loses the two others, but neither its clients nor the recording server. */
  async cutOff(host: number): Promise<void> {
    this.absent = host;
    await this.#betweenMembers(host, 'block');
  }

  async reconnect(host: number): Promise<void> {
    await this.#betweenMembers(host, 'unblock');
    await this.#untilWhole();
  }

  /** Copies the transcript, the calls and the hosts' logs to a new directory, which it returns. */
  async saveEvidence(name: string): Promise<string> {
    for (const args of [['status'], ['ps', '-a'], ['events']])
      await this.#exec(this.present('ours')[0] ?? 1, this.#cli(), args, '');
    const dir = `${this.#options.dir}-failed-${name.replaceAll(/[^A-Za-z0-9]/g, '-')}`;
    rmSync(dir, { recursive: true, force: true });
    for (const host of [...HOSTS.ours, DOCKER])
      cpSync(this.lab.paths(host).log, join(dir, `host-${host}`), { recursive: true });
    for (const file of ['transcript', 'calls']) cpSync(this.#log(file), join(dir, file));
    return dir;
  }

  async #exec(host: number, program: readonly string[], args: readonly string[], folder: string): Promise<number> {
    const startedAt = Date.now();
    const { code, stdout, stderr } = await this.lab.exec(host, [...program, ...args], {
      cwd: join(this.lab.homeInside, folder),
      env: { ...ENV, TASKORG_DATA_DIR: this.#dataDir() },
      input: '',
      timeoutMs: COMMAND_MS,
    });
    const who = host === DOCKER ? 'docker' : nodeName(host);
    this.note(`${who}$ ${args.join(' ')}\n${stdout}${stderr}[exit ${code} after ${Date.now() - startedAt} ms]`);
    return code;
  }

  async #betweenMembers(host: number, action: 'block' | 'unblock'): Promise<void> {
    const others = HOSTS.ours.filter((other) => other !== host);
    await Promise.all(others.flatMap((other) => [this.lab[action](host, other), this.lab[action](other, host)]));
  }

  async #untilWhole(): Promise<void> {
    this.absent = undefined;
    await this.#fleet.untilAlive(HOSTS.ours.length);
  }

  #routeToRecorder(): Promise<void> {
    return batch(this.router, [`route add ${OUTSIDE} dev wan`]);
  }

  #log(name: string): string {
    return join(this.lab.paths(CLIENTS).log, name);
  }

  #dataDir(): string {
    return join(this.lab.homeInside, 'task-org');
  }

  #cli(...args: string[]): string[] {
    return [process.execPath, '--', join(this.#options.dist, 'task-org.js'), ...args];
  }

  #peer(...args: string[]): string[] {
    return [process.execPath, join(this.#options.dist, 'task-org-peer.js'), '--data-dir', this.#dataDir(), ...args];
  }

  async #launch(host: number, token: string | undefined): Promise<void> {
    mkdirSync(peerDataDir(this.lab, host), { recursive: true, mode: 0o700 });
    const command = this.#peer('--name', nodeName(host), ...(token ? ['--join', token] : []));
    await this.lab.spawn(host, 'task-org-peer', command, { env: ENV });
  }
}
