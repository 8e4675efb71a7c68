import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { LabCgroups } from './cgroups.ts';
import { mustRun } from './command.ts';
import { LabDisks, removeDisks } from './disks.ts';
import { LabEngine } from './engine.ts';
import { EngineApi } from './engine-api.ts';
import { type HostBirth, layDisk, startInit } from './host-boot.ts';
import { HOME_INSIDE, initTag } from './init-script.ts';
import { allPids, commandLine, commandName, signalPid, trafficOf, untilGone } from './processes.ts';
import { LabPrograms } from './programs.ts';
import { checkOptions, DEFAULT_PRIVATE_DIRS, whyNoHostLab } from './requirements.ts';
import { LabSwitch } from './switch.ts';
import type {
  ExecOptions,
  ExecResult,
  HostLab,
  HostLabDeps,
  HostLabOptions,
  HostProcess,
  InterfaceCounters,
  SpawnOptions,
} from './types.ts';
import { HostLabError } from './types.ts';

/** Marks a directory as ours, so that `down` never removes somebody else's. */
const MARKER = '.taskorg-hosts';
/** Between two looks at whether something of a dying host is frozen. */
const THAW_EVERY_MS = 50;
/** Engines and agents use inotify freely; Debian's default of 128 instances is for one machine, not for twenty. */
const INOTIFY_INSTANCES = 4096;

/**
 * N hosts on this machine. A host is a network namespace on a switch, and pid, mount, uts and ipc namespaces under one
 * pid 1, so that one SIGKILL is a power cut; an own /run, $HOME and copy-on-write /etc and /var/lib; a cgroup subtree;
 * disks of its own; and, if wanted, an own Docker Engine on the default socket. The rest of the file system (programs,
 * /tmp) is shared. What it cannot show: a disk's own write cache and torn sectors, and clocks that differ. Needs root.
 */
export function createHostLab(options: HostLabOptions, deps: HostLabDeps = {}): HostLab {
  return new Lab(options, deps);
}

class Lab implements HostLab {
  readonly size: number;
  readonly homeInside = HOME_INSIDE;
  readonly #options: HostLabOptions;
  readonly #log: (message: string) => void;
  readonly #net: string;
  readonly #switch: LabSwitch;
  readonly #programs: LabPrograms;
  readonly #engine: LabEngine;
  readonly #disks: LabDisks | undefined;
  readonly #inits = new Map<number, number>();
  readonly #booting = new Set<number>();
  #cgroupTree: LabCgroups | undefined;

  constructor(options: HostLabOptions, deps: HostLabDeps) {
    const { net, containerNet } = checkOptions(options);
    this.size = options.hosts;
    this.#options = options;
    this.#log = deps.log ?? (() => {});
    this.#net = net;
    this.#switch = new LabSwitch(options.prefix, net, options.network);
    const { disks = {}, docker, prefix } = options;
    if (disks !== 'directories') {
      const { fileSystem = 'ext4', layout = docker ? 'two' : 'one' } = disks;
      this.#disks = new LabDisks(prefix, { fileSystem, layout }, (host) => this.#dir(host));
    }
    this.#programs = new LabPrograms(this, (host) => this.#cgroups.procsFiles(host));
    this.#engine = new LabEngine(this, {
      containerNet,
      args: options.engineArgs ?? [],
      imageStore: options.imageStore ?? 'overlay2',
      cgroupParent: (host) => this.#cgroups.containerParent(host),
    });
  }

  /** Made on first use: without root or cgroups, `up` has the better words. */
  get #cgroups(): LabCgroups {
    this.#cgroupTree ??= new LabCgroups(this.#options.prefix);
    return this.#cgroupTree;
  }

  async up(): Promise<void> {
    const { docker, disks } = this.#options;
    const why = whyNoHostLab(docker, disks === 'directories' ? undefined : disks?.fileSystem);
    if (why) throw why;
    await this.down();
    mkdirSync(this.#options.dir, { recursive: true });
    writeFileSync(join(this.#options.dir, MARKER), `${this.#options.prefix}\n`);
    raiseInotifyLimit();
    await this.#switch.create();
    const started = Date.now();
    const results = await Promise.allSettled(this.#all().map((host) => this.#boot(host)));
    const failed = results.find((result) => result.status === 'rejected');
    if (failed) {
      await this.down();
      throw failed.reason;
    }
    this.#log(`${this.size} hosts up in ${Date.now() - started} ms`);
  }

  async down(): Promise<void> {
    if (process.platform !== 'linux' || process.getuid?.() !== 0) return; // nothing can have been made
    const inits = this.#findInits();
    for (const host of this.#cgroups.hostsPresent()) await this.#thawQuietly(host);
    for (const pid of inits) signalPid(pid, 'SIGKILL');
    await this.#untilDead(inits, this.#cgroups.hostsPresent());
    // What lived outside the pid namespaces in our cgroups: the programs that were entering a host.
    for (const pid of this.#cgroups.allPids()) if (pid !== process.pid) signalPid(pid, 'SIGKILL');
    this.#inits.clear();
    await this.#switch.removeAll();
    await this.#cgroups.removeAll();
    const { dir, prefix } = this.#options;
    await removeDisks(prefix);
    if (!existsSync(join(dir, MARKER))) return;
    // The marker last: a disk that cannot be removed now is removed next time, and no host wakes up with it.
    for (const name of readdirSync(dir))
      if (name !== MARKER) rmSync(join(dir, name), { recursive: true, force: true, maxRetries: 5 });
    rmSync(dir, { recursive: true, force: true });
  }

  isUp(host: number): boolean {
    const pid = this.#inits.get(host);
    return pid !== undefined && this.#isInit(pid, host);
  }

  exec(host: number, command: readonly string[], options?: ExecOptions): Promise<ExecResult> {
    return this.#programs.exec(host, command, options);
  }

  run(host: number, command: readonly string[], options?: ExecOptions): Promise<string> {
    return this.#programs.run(host, command, options);
  }

  spawn(host: number, name: string, command: readonly string[], options?: SpawnOptions): Promise<HostProcess> {
    return this.#programs.spawn(host, name, command, options);
  }

  async kill(...hosts: readonly number[]): Promise<number> {
    const inits = hosts.map((host) => this.initPid(host));
    const at = this.#disks ? await this.#cutPower(hosts, this.#disks) : await this.#unplug(hosts);
    for (const host of hosts) await this.#thawQuietly(host); // on v1 a frozen process does not die
    for (const pid of inits) signalPid(pid, 'SIGKILL');
    await this.#untilDead(inits, hosts);
    await Promise.all(
      hosts.map(async (host) => {
        this.#inits.delete(host);
        await this.#switch.removeHost(host);
        await this.#cgroups.remove(host);
        await this.#disks?.recover(host);
      }),
    );
    return at;
  }

  /** The processes stop before the disks do and never run again: none sees an I/O error or acknowledges a lost write. */
  async #cutPower(hosts: readonly number[], disks: LabDisks): Promise<number> {
    for (const host of hosts) this.#cgroups.suspend(host);
    const at = Date.now();
    for (const host of hosts) disks.powerOff(host);
    await this.#unplug(hosts);
    // An nsenter is outside the host's pid namespace, and has to reap its child.
    for (const pid of hosts.flatMap((host) => this.#cgroups.pids(host, '')))
      if (commandName(pid) !== 'nsenter') signalPid(pid, 'SIGKILL');
    return at;
  }

  async #unplug(hosts: readonly number[]): Promise<number> {
    await this.#switch.unplug(...hosts);
    return Date.now();
  }

  async flush(host: number): Promise<void> {
    this.#check(host);
    await this.#disks?.flush(host);
  }

  async disk(host: number, action: 'fill' | 'free' | 'read-only'): Promise<void> {
    this.#check(host);
    if (!this.#disks) throw new HostLabError('bad_option', 'disk faults need hosts with disks of their own');
    await this.#disks[action === 'read-only' ? 'makeReadOnly' : action](host);
  }

  /** Engines freeze containers for a moment to kill them, and may have died just then. */
  async #untilDead(inits: readonly number[], hosts: readonly number[]): Promise<void> {
    const thaw = (): void => {
      for (const host of hosts) this.#cgroups.thawBelow(host);
    };
    const thawing = setInterval(thaw, THAW_EVERY_MS);
    try {
      for (const pid of inits) await untilGone(pid);
    } finally {
      clearInterval(thawing);
    }
  }

  async start(host: number): Promise<void> {
    this.#check(host);
    if (this.isUp(host) || this.#booting.has(host))
      throw new HostLabError('host_up', `${this.hostname(host)} is up already`);
    await this.#switch.removeHost(host);
    await this.#boot(host);
  }

  async wipe(host: number): Promise<void> {
    this.#check(host);
    if (this.isUp(host))
      throw new HostLabError('host_up', `${this.hostname(host)} is up: kill it before its disk is wiped`);
    await removeDisks(this.#options.prefix, host);
    rmSync(this.#dir(host), { recursive: true, force: true });
  }

  async cut(host: number): Promise<number> {
    this.initPid(host);
    return await this.#unplug([host]);
  }

  async heal(host?: number): Promise<number> {
    await this.#switch.plug(host === undefined ? this.#all().filter((one) => this.isUp(one)) : [host]);
    return Date.now();
  }

  async partition(groups: readonly (readonly number[])[]): Promise<number> {
    const named = groups.flat();
    if (new Set(named).size !== named.length)
      throw new HostLabError('bad_option', 'partition: a host is in two groups');
    for (const host of named) this.#check(host);
    const up = (host: number): boolean => this.isUp(host);
    await this.#switch.partition(
      groups.map((group) => group.filter(up)),
      this.#all().filter((host) => up(host) && !named.includes(host)),
    );
    return Date.now();
  }

  async block(host: number, from: number): Promise<number> {
    return await this.#firewall('-I', host, from);
  }

  async unblock(host: number, from: number): Promise<number> {
    return await this.#firewall('-D', host, from);
  }

  async freeze(host: number): Promise<number> {
    this.initPid(host);
    await this.#cgroups.freeze(host, true);
    return Date.now();
  }

  async thaw(host: number): Promise<number> {
    this.initPid(host);
    await this.#cgroups.freeze(host, false);
    return Date.now();
  }

  async dockerd(host: number, action: 'kill' | 'stop' | 'start'): Promise<number> {
    if (action === 'start') return await this.#engine.start(host);
    return await this.#engine.end(host, action === 'kill' ? 'SIGKILL' : 'SIGTERM');
  }

  async limit(host: number, cpus: number | null, memoryMiB: number | null): Promise<void> {
    this.initPid(host);
    this.#cgroups.limit(host, cpus, memoryMiB);
  }

  async loadImage(host: number, tar: string | Buffer): Promise<void> {
    this.initPid(host);
    const engine = new EngineApi(this.socketPath(host));
    try {
      await engine.load(typeof tar === 'string' ? await readFile(tar) : tar);
    } finally {
      engine.close();
    }
    await this.flush(host);
  }

  socketPath(host: number): string {
    return join(this.#dir(host), 'run', 'docker.sock');
  }

  address(host: number): string {
    return `${this.#net}.${host}`;
  }

  hostname(host: number): string {
    return `${this.#options.prefix}-${host}`;
  }

  paths(host: number): { readonly home: string; readonly run: string; readonly log: string } {
    const dir = this.#dir(host);
    return { home: join(dir, 'home'), run: join(dir, 'run'), log: join(dir, 'log') };
  }

  pids(host: number): readonly number[] {
    return this.#cgroups.pids(host, 'sys').filter((pid) => commandLine(pid)[0] !== 'nsenter');
  }

  initPid(host: number): number {
    this.#check(host);
    const pid = this.#inits.get(host);
    if (pid === undefined || !this.#isInit(pid, host))
      throw new HostLabError('host_down', `${this.hostname(host)} is down: start it first`);
    return pid;
  }

  cpuSeconds(host: number): { readonly daemons: number; readonly containers: number } {
    return { daemons: this.#cgroups.cpuSeconds(host, 'sys'), containers: this.#cgroups.cpuSeconds(host, 'ct') };
  }

  counters(host: number): InterfaceCounters {
    return trafficOf(this.initPid(host));
  }

  async #boot(host: number): Promise<void> {
    this.#booting.add(host);
    try {
      await this.#disks?.create(host);
      layDisk(this.#birth(host));
      this.#cgroups.create(host);
      this.#cgroups.weigh(this.size);
      await this.#switch.addHost(host);
      await this.#switch.plug([host]);
      this.#inits.set(host, await startInit(this.#birth(host)));
      if (this.#options.docker) await this.#engine.start(host);
    } finally {
      this.#booting.delete(host);
    }
  }

  #birth(host: number): HostBirth {
    return {
      tag: initTag(this.#options.prefix, host),
      dir: this.#dir(host),
      namespace: this.#switch.namespace(host),
      hostname: this.hostname(host),
      address: this.address(host),
      known: this.#all().map((one) => ({ address: this.address(one), hostname: this.hostname(one) })),
      privateDirs: this.#options.privateDirs ?? DEFAULT_PRIVATE_DIRS,
    };
  }

  async #firewall(action: '-I' | '-D', host: number, from: number): Promise<number> {
    this.#check(from);
    await mustRun(
      this.#programs.enter(
        host,
        ['iptables', '-w', '-t', 'raw', action, 'PREROUTING', '-s', this.address(from), '-j', 'DROP'],
        '/',
      ),
      { env: this.#programs.environment(host) },
    );
    return Date.now();
  }

  #findInits(): number[] {
    const start = `taskorg-host:${this.#options.prefix}:`;
    return allPids().filter((pid) => {
      const line = commandLine(pid);
      // `sh -c SCRIPT TAG ...` is pid 1 itself; nsenter and unshare, which carry the tag further on, end with it
      return line[0] === 'sh' && line[3]?.startsWith(start) === true;
    });
  }

  #isInit(pid: number, host: number): boolean {
    return commandLine(pid)[3] === initTag(this.#options.prefix, host);
  }

  async #thawQuietly(host: number): Promise<void> {
    try {
      await this.#cgroups.freeze(host, false);
    } catch {
      // its cgroup is gone already
    }
  }

  #dir(host: number): string {
    return join(this.#options.dir, String(host));
  }

  #all(): number[] {
    return Array.from({ length: this.size }, (_, index) => index + 1);
  }

  #check(host: number): void {
    if (!Number.isInteger(host) || host < 1 || host > this.size)
      throw new HostLabError('bad_option', `no host ${host}: hosts are 1 to ${this.size}`);
  }
}

function raiseInotifyLimit(): void {
  const path = '/proc/sys/fs/inotify/max_user_instances';
  if (Number(readFileSync(path, 'utf8')) < INOTIFY_INSTANCES) writeFileSync(path, String(INOTIFY_INSTANCES));
}
