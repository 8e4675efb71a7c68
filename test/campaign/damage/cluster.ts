import { mkdirSync, readdirSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { runCommand } from '#chaos/scenario/hosts/command.ts';
import { signalPid } from '#chaos/scenario/hosts/processes.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { FailingFile, fixturePath } from '#test/fixtures/failing-file.ts';
import { volumeServerPids } from '../fault-injector.ts';
import { HOSTS, hostOf, Site } from '../power-cuts/site.ts';
import { type ClusterOptions, type Roles, WAIT_MS } from '../replication/cluster.ts';
import { Client } from './client.ts';
import { type Snapshot, snapshotOf } from './files.ts';

export const TASK = 'store';
const ASK_TIMEOUT_MS = 3_000;
const POLL_MS = 50;
const FRESH_WRITES = 5;

/** Three hosts without Docker, one process with a small replicated volume, and its client. */
export class Cluster {
  readonly site: Site;
  readonly client: Client;
  readonly failingFile: FailingFile;
  readonly #socketPath: string;
  readonly #signal: AbortSignal;

  constructor({ dir, prefix, subnet }: Omit<ClusterOptions, 'seed' | 'tasks'>, signal: AbortSignal) {
    mkdirSync(dir, { recursive: true });
    this.failingFile = new FailingFile(dir);
    // The hosts' programs inherit this environment.
    Object.assign(process.env, this.failingFile.env);
    this.#signal = signal;
    this.#socketPath = join(dir, 'client.sock');
    this.site = new Site({ dir: join(dir, prefix), prefix, subnet, docker: false });
    this.client = new Client(this.#socketPath);
  }

  async startTask(): Promise<void> {
    const document = {
      name: TASK,
      runtime: 'process',
      command: [process.execPath, fixturePath('block-store.mjs')],
      env: { CLIENT: this.#socketPath },
      volumes: [{ name: 'data', path: '/data' }],
      // Below 128 MiB the journal has 4 MiB, which keeps a resync short.
      replication: { size: '120MiB' },
      backup: { every: '30s' },
      stopGrace: '1s',
    };
    // Refused until the peers have agreed on the cluster's version.
    await this.until(`${TASK} is accepted`, () => this.site.fleet.submit(document).then(() => true));
  }

  /** Waits until the task runs with both copies in sync, and its client is connected. */
  roles(): Promise<Roles> {
    return this.until(`${TASK} runs and is in sync`, async () => {
      const task = await this.site.peer().request<TaskView>('GET', `/v1/tasks/${TASK}`, undefined, ASK_TIMEOUT_MS);
      const { node, state, error, replication } = task.slots[0] ?? {};
      const primary = hostOf(node ?? '');
      const [replica, ...surplus] = replication?.inSync.map(hostOf).filter((host) => host !== primary) ?? [];
      const isInSync =
        replication?.state === 'in-sync' &&
        replication.primary === node &&
        replication.catchingUp.length + surplus.length === 0;
      if (
        !isInSync ||
        replica === undefined ||
        state !== 'running' ||
        this.client.hostname !== this.site.lab.hostname(primary)
      )
        throw new Error(JSON.stringify({ node, state, error, replication, client: this.client.history.at(-1) }));
      return { primary, replica, spare: HOSTS.find((host) => host !== primary && host !== replica) as number };
    });
  }

  /** The directory of the host's copy, as seen from outside. */
  copyDir(host: number): string {
    const root = join(peerDataDir(this.site.lab, host), 'replicated');
    const ids = readdirSync(root).filter((name) => /^[0-9a-f]{32}$/.test(name));
    if (ids.length !== 1) throw new Error(`host ${host} has ${ids.length} copies: ${readdirSync(root)}`);
    return join(root, ids[0] as string);
  }

  /** So that all files of its copy are read or changed as of one instant. */
  whileServerIsStopped<T>(host: number, work: () => T): T {
    const { lab } = this.site;
    const pids = lab.isUp(host) ? volumeServerPids(lab, host) : [];
    for (const pid of pids) signalPid(pid, 'SIGSTOP');
    try {
      return work();
    } finally {
      for (const pid of pids) signalPid(pid, 'SIGCONT');
    }
  }

  snapshot(host: number): Snapshot {
    return this.whileServerIsStopped(host, () => snapshotOf(this.copyDir(host)));
  }

  async untilWritten(writes = FRESH_WRITES): Promise<void> {
    const goal = this.client.acknowledged + writes;
    await this.#untilClient('takes writes', () => this.client.acknowledged >= goal);
  }

  async untilReadWhole(): Promise<void> {
    const since = this.client.requestReading();
    await this.#untilClient('can be read without an error', () => this.client.readWholeAt >= since);
  }

  #command(host: number, ...args: string[]): ReturnType<typeof runCommand> {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    return runCommand([...program, '--data-dir', peerDataDir(this.site.lab, host), ...args], { timeoutMs: WAIT_MS });
  }

  async backUp(): Promise<void> {
    const { primary } = await this.roles();
    await this.until('a backup succeeds', async () => (await this.#command(primary, 'backup', 'now', TASK)).code === 0);
  }

  /** Repeats `volume verify` until it passes with the same two copies in sync before and after. Returns what it said each time. */
  async untilVerified(): Promise<string[]> {
    const said: string[] = [];
    await this.until('volume verify passes', async () => {
      const before = await this.roles();
      const { code, stdout, stderr } = await this.#command(before.primary, 'volume', 'verify', TASK);
      said.push((code === 0 ? stdout : stdout + stderr).trim().replaceAll('\n', ' '));
      if (code !== 0) throw new Error(said.at(-1));
      return JSON.stringify(await this.roles()) === JSON.stringify(before);
    });
    return said;
  }

  /** Ends early when the campaign is interrupted or the client has found a problem. */
  async until<T>(what: string, ask: () => Promise<T | undefined | false> | T | undefined | false): Promise<T> {
    const reasonToEnd = (): unknown =>
      this.client.problems.length > 0 ? new Error(this.client.problems[0]?.text) : this.#signal.reason;
    const askUnlessEnded = () => (reasonToEnd() === undefined ? ask() : Promise.reject(reasonToEnd()));
    return await until<T>(what, WAIT_MS, askUnlessEnded, POLL_MS, () => reasonToEnd() !== undefined);
  }

  async #untilClient(what: string, holds: () => boolean): Promise<void> {
    await this.until(`${TASK} ${what}`, () => holds() || Promise.reject(new Error(this.client.history.at(-1))));
  }
}
