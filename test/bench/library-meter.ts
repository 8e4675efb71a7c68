import { readText } from '#adapters/host/sysfs.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { execFile } from 'node:child_process';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { PEER_HOSTS } from './library-steps.ts';
import { MB } from './replication-cluster.ts';
import { formatNumber, type Series } from './report.ts';

// Collects the figures of one library. It reads them from the kernel, and none from the product.

const SAMPLE_MS = 500;
const TRAFFIC_SAMPLE_MS = 200;
const KIB_PER_MIB = 1024;
const TICKS_PER_SECOND = 100;

/** A file that vanishes meanwhile makes `du` fail, but its total is still right. */
export const diskBytesOf = (paths: readonly string[]): Promise<number> =>
  new Promise((resolve, reject) =>
    execFile('du', ['-sxc', '-B1', ...paths], (error, stdout) => {
      const total = /(\d+)\ttotal\n$/.exec(stdout)?.[1];
      if (total === undefined) reject(error);
      else resolve(Number(total));
    }),
  );

/** 0 if the process has ended. */
const fieldOf = (pid: number, file: string, name: string): number =>
  Number(new RegExp(`^${name}:\\s+(\\d+)`, 'm').exec(readText(`/proc/${pid}/${file}`) ?? '')?.[1] ?? 0);

const sum = <T>(items: readonly T[], figureOf: (item: T) => number): number =>
  items.reduce((total, item) => total + figureOf(item), 0);

export class LibraryMeter {
  readonly #lab: HostLab;
  readonly #subject: string;
  readonly #log: (message: string) => void;
  readonly #series = new Map<string, Series>();
  readonly #timer = setInterval(() => this.#sampleMemory(), SAMPLE_MS);
  /** The largest sum of one peer's resident memory: by host, and of any host since the last `time` began. */
  readonly #peakMib = new Map<number, number>();
  #recentPeakMib = 0;
  /** Bytes of all hosts so far, and the highest counters of each boot, by the id of its first process. */
  readonly #traffic = { read: 0, sent: 0 };
  readonly #highest = new Map<number, { readonly read: number; readonly sent: number }>();

  constructor(lab: HostLab, subject: string, log: (message: string) => void) {
    this.#lab = lab;
    this.#subject = subject;
    this.#log = log;
  }

  record(metric: string, unit: string, value: number): void {
    const samples = [...(this.#series.get(metric)?.samples ?? []), value];
    this.#series.set(metric, { subject: this.#subject, metric, unit, samples });
    this.#log(`${metric}: ${formatNumber(value)} ${unit}`);
  }

  async time(what: string, work: () => Promise<unknown>): Promise<void> {
    const begunAt = performance.now();
    this.#recentPeakMib = 0;
    await work();
    this.#sampleMemory();
    this.record(`${what}: time`, 's', (performance.now() - begunAt) / 1000);
    this.record(`${what}: peak memory of a peer`, 'MiB', this.#recentPeakMib);
  }

  /** Like `time`, with what all peers read, wrote and sent meanwhile. No host may go down during `work`. */
  async count(what: string, work: () => Promise<unknown>): Promise<void> {
    const before = this.#counters();
    await this.time(what, work);
    for (const [i, [name, unit, value]] of this.#counters().entries())
      this.record(`${what}: ${name}`, unit, value - (before[i]?.[2] ?? Number.NaN));
  }

  /** Records what all peers read and sent during `work`, in which hosts may go down and boot. Call `sampleTraffic` before a power cut. */
  async countAcrossBoots(what: string, work: () => Promise<unknown>): Promise<void> {
    this.sampleTraffic();
    const before = { ...this.#traffic };
    const timer = setInterval(() => this.sampleTraffic(), TRAFFIC_SAMPLE_MS);
    await work().finally(() => clearInterval(timer));
    this.sampleTraffic();
    for (const name of ['read', 'sent'] as const)
      this.record(`${what}: ${name}`, 'MB', (this.#traffic[name] - before[name]) / MB);
  }

  /** Adds what each host's counters have grown by. They fall when a peer ends, and begin anew when its host boots. */
  sampleTraffic(): void {
    for (const host of this.#hosts()) {
      const boot = this.#lab.initPid(host);
      const last = this.#highest.get(boot) ?? { read: 0, sent: 0 };
      const readBytes = sum(this.#pidsOf(host), (pid) => fieldOf(pid, 'io', 'rchar'));
      const now = { read: Math.max(last.read, readBytes), sent: this.#lab.counters(host).txBytes };
      this.#traffic.read += now.read - last.read;
      this.#traffic.sent += now.sent - last.sent;
      this.#highest.set(boot, now);
    }
  }

  /** The data directories also hold the database, the images and the records. */
  storedBytes(): Promise<number> {
    return diskBytesOf(PEER_HOSTS.map((host) => peerDataDir(this.#lab, host)));
  }

  async recordStored(libraryBytes: number): Promise<void> {
    const storedBytes = await this.storedBytes();
    this.record('the library on a plain disk', 'MB', libraryBytes / MB);
    this.record('the data directories of all peers', 'MB', storedBytes / MB);
    this.record('the library is stored', 'times', storedBytes / libraryBytes);
  }

  finish(): { readonly series: readonly Series[]; readonly peakMib: number } {
    for (const [host, mib] of this.#peakMib) this.record(`peak memory of the peer on host ${host}`, 'MiB', mib);
    return { series: [...this.#series.values()], peakMib: Math.max(...this.#peakMib.values()) };
  }

  close(): void {
    clearInterval(this.#timer);
  }

  #hosts(): number[] {
    return PEER_HOSTS.filter((host) => this.#lab.isUp(host));
  }

  /** The peer's own processes, which are all that run Node except for the command line. */
  #pidsOf(host: number): number[] {
    return this.#lab.pids(host).filter((pid) => {
      const words = commandLine(pid);
      return words.some((word) => word.endsWith('.js')) && !words.some((word) => word.endsWith('/task-org.js'));
    });
  }

  #sampleMemory(): void {
    for (const host of this.#hosts()) {
      const pids = this.#pidsOf(host);
      // The processes share the pages of Node's program, so those count once.
      const sharedKib = Math.max(0, ...pids.map((pid) => fieldOf(pid, 'status', 'RssFile')));
      const mib = (sharedKib + sum(pids, (pid) => fieldOf(pid, 'status', 'RssAnon'))) / KIB_PER_MIB;
      this.#peakMib.set(host, Math.max(mib, this.#peakMib.get(host) ?? 0));
      this.#recentPeakMib = Math.max(mib, this.#recentPeakMib);
    }
  }

  /** Linux adds the counters of a child that has ended to its parent's, so the sums only grow. */
  #counters(): (readonly [name: string, unit: string, value: number])[] {
    const pids = this.#hosts().flatMap((host) => this.#pidsOf(host));
    const megabytes = (name: string): number => sum(pids, (pid) => fieldOf(pid, 'io', name)) / MB;
    return [
      ['read', 'MB', megabytes('rchar')],
      ['read from the disk', 'MB', megabytes('read_bytes')],
      ['written to the disk', 'MB', megabytes('write_bytes')],
      ['sent', 'MB', sum(this.#hosts(), (host) => this.#lab.counters(host).txBytes) / MB],
      ['CPU time', 's', sum(pids, cpuTicksOf) / TICKS_PER_SECOND],
    ];
  }
}

/** With that of its children that have ended. */
function cpuTicksOf(pid: number): number {
  const [USER, AFTER_CHILDREN] = [11, 15];
  const fields = readText(`/proc/${pid}/stat`)?.split(') ').at(-1)?.split(' ') ?? [];
  return sum(fields.slice(USER, AFTER_CHILDREN), Number);
}
