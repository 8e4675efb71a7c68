import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { IMAGE } from './engine.ts';
import { addEntries, numbered } from './files.ts';
import type { Shape } from './schedule.ts';

/** Copies of the project's folder: the user's own, a fresh clone, one from before most writes, and one that Docker ran on again. */
export type Copy = 'own' | 'clone' | 'older' | 'diverged';

const ENTRIES = 14;
const OLDER_ENTRIES = 2;

/** A Compose project's folders, as its user keeps them. */
export class Project {
  readonly name: string;
  readonly dir: string;
  readonly hostPath: string;
  /** The copy that the last `up` ran in. */
  copy: Copy = 'own';
  /** The main service, without the suffix that `serviceName` adds. */
  service = 'app';
  isGrouped = false;
  /** An environment variable, so that an `up` is an update. */
  version = 1;
  readonly #shape: Shape;
  #edits = 0;

  constructor(name: string, parent: string, shape: Shape) {
    this.name = name;
    this.dir = join(parent, name);
    this.hostPath = join(this.dir, 'host');
    this.#shape = shape;
    if (shape.hasHostPath) addEntries(this.hostPath, numbered('docker-host', 3));
    this.use('own');
  }

  get folder(): string {
    return join(this.dir, this.copy, this.name);
  }

  /** The name under which it runs for a while. */
  get otherName(): string {
    return this.name.replace('shop', 'store');
  }

  get files(): string {
    return join(this.folder, 'files');
  }

  /** Projects with the same services would look like one project under several names. */
  serviceName(service: string): string {
    return service + this.name.replaceAll(/\D/g, '');
  }

  /** Changes to that copy, and creates it on first use. */
  use(copy: Copy): void {
    this.copy = copy;
    if (mkdirSync(this.files, { recursive: true }) === undefined) return;
    const all = numbered(this.#shape.files === 'library' ? 'photo' : 'docker-files', ENTRIES);
    const entries = {
      own: all,
      clone: [],
      older: all.slice(0, OLDER_ENTRIES),
      diverged: [...all, ...numbered('copy', 3)],
    };
    addEntries(this.files, entries[copy]);
    writeFileSync(join(this.files, '.gitkeep'), '');
  }

  edit(): void {
    this.#edits += 1;
    writeFileSync(join(this.files, 'settings.conf'), `edit ${this.#edits}\n`);
    if (this.#shape.files === 'library') addEntries(this.files, [`photo-new-${this.#edits}`]);
  }

  /** As `git clean` does. */
  clean(): void {
    rmSync(this.files, { recursive: true });
    mkdirSync(this.files);
    writeFileSync(join(this.files, '.gitkeep'), '');
  }

  writeComposeFile(): void {
    const { hasWorker, isWorkerVolumeAnonymous, hasSecondVolume, hasHostPath } = this.#shape;
    this.#write(this.folder, {
      [this.service]: [
        'data:/data',
        './files:/files',
        ...(hasSecondVolume ? ['more:/more'] : []),
        ...(hasHostPath ? [`${this.hostPath}:/host`] : []),
      ],
      ...(hasWorker && { worker: [isWorkerVolumeAnonymous ? '/jobs' : 'jobs:/jobs'] }),
    });
  }

  /** Returns another folder of the same name, whose file has one service with one volume. */
  writeOtherFolder(service: string, volume: string): string {
    const folder = join(this.dir, 'other', this.name);
    mkdirSync(folder, { recursive: true });
    this.#write(folder, { [service]: [`${volume}:/${volume}`] });
    return folder;
  }

  #write(folder: string, mountsByService: Readonly<Record<string, readonly string[]>>): void {
    const { hasHostPath, backupEvery, node } = this.#shape;
    const service = (volumes: readonly string[]) => ({
      ...{ image: IMAGE, network_mode: 'none', restart: 'always', stop_grace_period: '60s', volumes },
      environment: { VERSION: String(this.version) },
      ...(hasHostPath && { deploy: { placement: { constraints: [`node.hostname==node${node}`] } } }),
    });
    const services = Object.entries(mountsByService);
    const volumes = services.flatMap(([, mounts]) => mounts.flatMap((mount) => /^\w+(?=:)/.exec(mount) ?? []));
    const file = {
      // A failover may lose writes by design, so a service waits for its killed peer.
      'x-task-org': {
        backup: { every: backupEvery, copies: 1 },
        onNodeLoss: 'wait',
        ...(this.isGrouped && { group: 'all' }),
      },
      services: Object.fromEntries(services.map(([name, mounts]) => [this.serviceName(name), service(mounts)])),
      volumes: Object.fromEntries(volumes.map((name) => [name, {}])),
    };
    writeFileSync(join(folder, 'compose.yaml'), JSON.stringify(file));
  }
}
