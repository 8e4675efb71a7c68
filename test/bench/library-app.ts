import { join } from 'node:path';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { until } from '#chaos/scenario/until.ts';
import type { UpdatesView } from '#features/applications/stack-updates/model.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';
import { PGDATA, postgresProgram } from '#test/fixtures/postgres-image.ts';
import { shopProject, type shopVersions } from '#test/fixtures/shop-versions.ts';
import { checksumScript, LONG_MS, PEER_HOSTS, photoPath, taskOrgCommand } from './library-steps.ts';

export const LIBRARY = '/www/library';
const START_MS = 120_000;

export type Images = ReturnType<typeof shopVersions>;

/** The application writes into its library at each start, so a rollback always has a file to change there. */
export function composeFile(registry: string): object {
  const { db, app } = shopProject(registry).services;
  const command = ['/bin/sh', '-c', `busybox date >${LIBRARY}/started; exec /start`];
  return {
    services: {
      db: { image: db.image, restart: db.restart, volumes: [`rows:${PGDATA}`], healthcheck: db.healthcheck },
      app: { ...app, command, volumes: [`./library:${LIBRARY}`] },
    },
    volumes: { rows: {} },
  };
}

/** The project `photos` on host 1. Its data is changed and read through the engines, not through the product. */
export class PhotoApp {
  readonly #lab: HostLab;
  readonly #images: Images;
  readonly #checksum: string;
  readonly #options: { readonly cwd: string; readonly timeoutMs: number };
  #deleted = 0;
  #uploaded = 0;
  #pushed = 0;
  #version = '0';

  constructor(lab: HostLab, images: Images, checksum: string) {
    this.#lab = lab;
    this.#images = images;
    this.#checksum = checksum;
    this.#options = { cwd: join(lab.homeInside, 'photos'), timeoutMs: LONG_MS };
  }

  taskOrg = (...args: string[]): Promise<string> => this.#lab.run(1, taskOrgCommand(this.#lab, args), this.#options);
  backUp = (): Promise<string> => this.taskOrg('backup', 'now', '--stack', 'photos');
  sql = (query: string): Promise<string> =>
    this.#inside('db', postgresProgram('psql'), '-XAtq', '-h', '127.0.0.1', '-U', 'postgres', '-c', query);

  async startUnderDocker(): Promise<void> {
    await this.#lab.run(1, [requireTool('docker-compose', 'docker-compose'), 'up', '-d', '--wait'], this.#options);
  }

  /** Adds a photo in a new folder, as photo applications do. The checksum leaves it out. */
  async upload(): Promise<void> {
    const folder = `${LIBRARY}/uploads/${++this.#uploaded}`;
    const script = `busybox mkdir -p ${folder}; busybox head -c 200000 /dev/urandom >${folder}/upload`;
    await this.#inside('app', '/bin/sh', '-ec', script);
  }

  /** Returns it as `TASK:PATH`. */
  async deletePhoto(): Promise<string> {
    const path = `${LIBRARY}/${photoPath(this.#deleted++ % 5)}`;
    await this.#inside('app', 'busybox', 'rm', path);
    return `photos-app:${path}`;
  }

  /** A `migrating` version renames a column and never becomes healthy. */
  async prepareUpdate(kind: 'good' | 'migrating'): Promise<() => Promise<void>> {
    const version = String(++this.#pushed);
    await this.#images.pushApp(kind, version);
    if (kind === 'good') this.#version = version;
    const update = ['compose', 'update', '--monitor', '2s', ...(kind === 'good' ? [] : ['--wait-timeout', '15s'])];
    return async () => {
      const { stdout, stderr } = await this.#lab.exec(1, taskOrgCommand(this.#lab, update), this.#options);
      const status = JSON.parse(await this.taskOrg('compose', 'update', '--status', '--format', 'json')) as UpdatesView;
      if (status.items[0]?.state !== (kind === 'good' ? 'completed' : 'rolled-back'))
        throw new Error(`the update to a ${kind} version is ${status.items[0]?.state}: ${stdout}${stderr}`);
    };
  }

  /** Throws unless the photos, the rows and the version are what they must be after every step. */
  async verify(step: string): Promise<void> {
    // Reading changes access times. They are flushed here, so that their traffic does not count for the next step.
    const script = `cd ${LIBRARY}; ${checksumScript('photo')}; busybox cat /www/version; busybox sync -f .`;
    const found = (await this.#inside('app', '/bin/sh', '-ec', script)) + (await this.sql('select name from orders'));
    const wanted = `${this.#checksum}${this.#version}kept\n`;
    if (found !== wanted)
      throw new Error(
        `after ${step}, the checksum, version and rows are ${JSON.stringify(found)}, not ${JSON.stringify(wanted)}`,
      );
  }

  /** Reading a million files takes minutes, so this is done only once. */
  async verifySmallFiles(checksum: string): Promise<void> {
    const found = await this.#inside('app', '/bin/sh', '-ec', `cd ${LIBRARY}; ${checksumScript('small')}`);
    if (found !== checksum) throw new Error(`the checksum of the small files is ${found}, not ${checksum}`);
  }

  async containerOf(service: string): Promise<{ readonly host: number; readonly name: string }> {
    for (const host of PEER_HOSTS.filter((one) => this.#lab.isUp(one))) {
      const name = (await this.#lab.runningContainers(host)).find((one) => one.startsWith(`taskorg-photos-${service}`));
      if (name !== undefined) return { host, name };
    }
    throw new Error(`no host runs the service ${service}`);
  }

  /** Docker refuses to run a command in a container that a backup has paused, so that is waited for. */
  async #inside(service: string, ...command: string[]): Promise<string> {
    const find = () => this.containerOf(service).catch(() => undefined);
    for (;;) {
      const { host, name } = await until(`a host runs the service ${service}`, START_MS, find);
      try {
        return await this.#lab.run(host, ['docker', 'exec', name, ...command], { timeoutMs: LONG_MS });
      } catch (error) {
        if (!String(error).includes('paused')) throw error;
      }
    }
  }
}
