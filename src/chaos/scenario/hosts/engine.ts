import { readFileSync, rmSync, watch, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { commandName, signalPid, untilGone } from './processes.ts';
import { HostLabError, type LabHosts } from './types.ts';

const START_TIMEOUT_MS = 60_000;
const PING_TIMEOUT_MS = 2_000;

export interface EngineSettings {
  readonly args: readonly string[];
  /** The contents of dockerd's configuration file. */
  readonly config: object;
  /** Further variables for dockerd, such as a PATH that leads to another release. */
  readonly env?: Readonly<Record<string, string>>;
}

const CONFIG = 'dockerd.json';

/** A host's Docker Engine: started as a plain daemon, on the default socket path. */
export class LabEngine {
  readonly #lab: LabHosts;

  constructor(lab: LabHosts) {
    this.#lab = lab;
  }

  /** Resolves when the engine answers a ping. Returns epoch ms of that. */
  async start(host: number, { args, config, env = {} }: EngineSettings): Promise<number> {
    const { run, log, home } = this.#lab.paths(host);
    writeFileSync(join(home, CONFIG), JSON.stringify(config));
    for (const left of ['docker.pid', 'docker.sock', 'docker/containerd/containerd.pid'])
      rmSync(join(run, left), { force: true });
    const command = [
      'dockerd',
      ...args,
      ...['--exec-opt', 'native.cgroupdriver=cgroupfs'], // there is no systemd in a host
      ...['--config-file', join(this.#lab.homeInside, CONFIG)],
    ];
    const daemon = await this.#lab.spawn(host, 'dockerd', command, { env });
    let ended = false;
    void daemon.exited.then(() => {
      ended = true;
    });
    const api = new EngineApi(this.#lab.socketPath(host));
    const ping = { method: 'GET', path: '/_ping', timeoutMs: PING_TIMEOUT_MS } as const;
    const deadline = Date.now() + START_TIMEOUT_MS;
    while (!(await api.call(ping).catch(() => false))) {
      if (ended || Date.now() > deadline) {
        const words = readFileSync(join(log, 'dockerd'), 'utf8').trim().split('\n').slice(-3).join('\n');
        throw new HostLabError(
          'failed',
          `${this.#lab.hostname(host)}: dockerd ${ended ? 'ended' : `did not answer within ${START_TIMEOUT_MS} ms`}: ${words}`,
        );
      }
      await untilSocketMoves(run);
    }
    return Date.now();
  }

  /** TERM: dockerd stops its containers, then itself. KILL: dockerd and containerd at once; shims and containers live on. */
  async end(host: number, signal: 'SIGTERM' | 'SIGKILL'): Promise<number> {
    const named = (names: readonly string[]): number[] =>
      this.#lab.pids(host).filter((pid) => names.includes(commandName(pid)));
    const pids = named(signal === 'SIGKILL' ? ['dockerd', 'containerd'] : ['dockerd']);
    if (pids.length === 0) throw new HostLabError('failed', `${this.#lab.hostname(host)}: no engine is running`);
    for (const pid of pids) signalPid(pid, signal);
    const at = Date.now();
    for (const pid of pids) await untilGone(pid, START_TIMEOUT_MS);
    return at;
  }
}

/** The next change in /run, or 50 ms: the socket file appears a moment before anybody listens. */
async function untilSocketMoves(run: string): Promise<void> {
  const watcher = watch(run);
  const moved = new Promise<void>((resolve) => {
    watcher.once('change', () => resolve());
  });
  await Promise.race([moved, delay(50)]);
  watcher.close();
}
