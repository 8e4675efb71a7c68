import { cpSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { EngineApi } from '#test/fixtures/plain-engine-api.ts';
import { createHostLab, type HostLab, type HostLabOptions } from '#test/fixtures/host-lab.ts';
import type { PeerClient } from '#test/fixtures/peer-client.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { loadPostgresImage } from '#test/fixtures/postgres-image.ts';
import type { Backup, Cut } from './oracle.ts';
import type { Container } from './writer.ts';

export const HOSTS = [1, 2, 3] as const;
const ASK_TIMEOUT_MS = 2_000;

export const hostOf = (nodeName: string): number => Number(nodeName.replace('node', ''));

/** Three hosts with a peer each, and the record of their power cuts and of the backups that they reported. */
export class Site {
  readonly fleet: Fleet;
  readonly cuts: Cut[] = [];
  readonly backups: (Backup & { readonly task: string; readonly id: string })[] = [];
  readonly lab: HostLab;
  readonly #on = new Set<number>(HOSTS);
  readonly #hasDocker: boolean;

  constructor(
    options: Pick<HostLabOptions, 'dir' | 'prefix' | 'subnet' | 'disks' | 'engineArgs' | 'sites'> & {
      docker?: boolean;
    },
  ) {
    this.#hasDocker = options.docker ?? true;
    this.lab = createHostLab({ ...options, hosts: HOSTS.length, docker: this.#hasDocker });
    this.fleet = fleetOnHosts(this.lab);
  }

  /** With Docker, every host gets PostgreSQL's image and these. */
  async up(images: readonly Buffer[]): Promise<void> {
    await this.lab.up();
    if (this.#hasDocker) await loadPostgresImage(this.lab, HOSTS);
    for (const image of images) await Promise.all(HOSTS.map((host) => this.lab.loadImage(host, image)));
    const runtime = this.#hasDocker ? 'docker' : 'process';
    await this.fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime, seed: '' });
  }

  async down(): Promise<void> {
    await this.lab.down();
  }

  /** The peer of a host that has power. */
  peer(except?: number): PeerClient {
    return this.fleet.client([...this.#on].find((host) => host !== except) ?? 1);
  }

  async powerOff(hosts: readonly number[]): Promise<void> {
    for (const host of hosts) this.#on.delete(host);
    this.fleet.setReachable(hosts, false);
    this.cuts.push({ hosts, at: Date.now() });
    await this.lab.kill(...hosts);
  }

  /** Boots every host that is off, and waits until all peers see each other. */
  async powerOn(): Promise<void> {
    await this.boot(HOSTS);
    await this.fleet.untilAlive(HOSTS.length);
  }

  /** Boots those that are off, and waits until their peers answer. */
  async boot(hosts: readonly number[]): Promise<void> {
    const boot = async (host: number): Promise<void> => {
      await this.lab.start(host);
      this.#on.add(host);
      await this.fleet.restart(host);
    };
    // Settled first: the lab must not be taken down while a host is still booting.
    const results = await Promise.allSettled(hosts.filter((host) => !this.#on.has(host)).map(boot));
    for (const result of results) if (result.status === 'rejected') throw result.reason;
  }

  async containers(task: string): Promise<Container[]> {
    const on = async (host: number): Promise<Container[]> => {
      const engineSocket = this.lab.socketPath(host);
      const engine = new EngineApi(engineSocket);
      const listed = await engine.call('GET', '/containers/json', undefined, ASK_TIMEOUT_MS).catch(() => []);
      engine.close();
      return (listed as { Id: string; Names: string[]; Created: number }[])
        .filter(({ Names }) => Names[0]?.startsWith(`/taskorg-${task}-`))
        .map(({ Id, Created }) => ({ host, id: Id, engineSocket, created: Created }));
    };
    return (await Promise.all([...this.#on].map(on))).flat();
  }

  /** Adds the backups that any peer lists now. They stay in `backups` even if the cluster forgets them. */
  async noteBackups(): Promise<void> {
    const list = (host: number) =>
      this.fleet
        .client(host)
        .request<{ items: BackupView[] }>('GET', '/v1/backups', undefined, ASK_TIMEOUT_MS)
        .catch(() => ({ items: [] }));
    for (const { items } of await Promise.all([...this.#on].map(list)))
      for (const { task, id, kind, source, at } of items)
        if (kind === 'backup' && !this.backups.some((known) => known.id === id && known.startedAt === at))
          this.backups.push({ task, id, host: hostOf(source), startedAt: at });
  }

  /** The hosts' logs and what the cluster says about its tasks, in a new directory below `parent`, which it returns. */
  async saveEvidence(parent: string, seed: string): Promise<string> {
    const dir = join(parent, `failed-${seed.replaceAll(/[^A-Za-z0-9]/g, '-')}`);
    rmSync(dir, { recursive: true, force: true });
    mkdirSync(dir, { recursive: true });
    for (const host of HOSTS) cpSync(this.lab.paths(host).log, join(dir, `host-${host}`), { recursive: true });
    for (const name of ['tasks', 'backups', 'events']) {
      const answer = await this.peer().request('GET', `/v1/${name}`, undefined, ASK_TIMEOUT_MS).catch(String);
      writeFileSync(join(dir, `${name}.json`), JSON.stringify(answer, null, 1));
    }
    return dir;
  }
}
