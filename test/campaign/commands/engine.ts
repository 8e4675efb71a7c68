import { once } from 'node:events';
import { mkdirSync, rmSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import { availableParallelism, totalmem } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { Container, type ContainerConfig, type Mount } from './container.ts';

// As much of the Docker Engine API as peers and commands use for one image without a network. A start under dockerd costs more
// processor time than a whole command here.

export const IMAGE = 'writer:1';
const IMAGE_ID = `sha256:${'1'.repeat(64)}`;

export interface ContainerListener {
  /** Called before the container has written anything. */
  started(container: Container): void;
  /** The container was sent its stop signal, and runs until `finish` is called. */
  stopping(container: Container): void;
}

type Labels = Readonly<Record<string, string>>;

interface Volume {
  readonly Name: string;
  readonly Driver: 'local';
  readonly Mountpoint: string;
  readonly Labels: Labels;
  readonly Options: Labels | null;
}

interface MountRequest {
  readonly Type: string;
  readonly Source: string;
  readonly Target: string;
  readonly ReadOnly?: boolean;
  readonly VolumeOptions?: { readonly Labels?: Labels; readonly DriverConfig?: { readonly Options: Labels } };
}

export type CreateRequest = ContainerConfig & { readonly HostConfig: { readonly Mounts: readonly MountRequest[] } };
type Reply = readonly [status: number, body?: unknown];

const missing = (what: string): Reply => [404, { message: `No such ${what}` }];

/** The values of one key of the parameter `filters`, which has two forms. */
function filter(query: URLSearchParams, key: string): string[] {
  const values = JSON.parse(query.get('filters') ?? '{}')[key] ?? [];
  return Array.isArray(values) ? values : Object.keys(values);
}

const hasLabels = (labels: Labels, wanted: readonly string[]): boolean =>
  wanted.every((pair) => {
    const [name = '', value] = pair.split(/=(.*)/);
    return value === undefined ? name in labels : labels[name] === value;
  });

export class Engine {
  readonly socketPath: string;
  /** Requests that it does not implement. They make the campaign fail, because the product would meet another answer. */
  readonly unsupported = new Set<string>();
  readonly #dir: string;
  readonly #cgroup: string;
  readonly #listener: ContainerListener;
  readonly #startedAt = new Date();
  readonly #containers = new Map<string, Container>();
  readonly #volumes = new Map<string, Volume>();
  readonly #tags = new Set([IMAGE]);
  readonly #subscribers = new Set<ServerResponse>();
  readonly #server = createServer((request, response) => void this.#serve(request, response));

  constructor(dir: string, cgroup: string, listener: ContainerListener) {
    this.#dir = dir;
    this.#cgroup = cgroup;
    this.#listener = listener;
    this.socketPath = join(dir, 'docker.sock');
  }

  async listen(): Promise<void> {
    mkdirSync(this.#dir, { recursive: true });
    this.#server.keepAliveTimeout = 0;
    await once(this.#server.listen(this.socketPath), 'listening');
  }

  async close(): Promise<void> {
    this.#server.close();
    this.#server.closeAllConnections();
    await Promise.all([...this.#containers.values()].map((container) => container.kill()));
  }

  createVolume(Name: string, Labels: Labels = {}, Options: Labels | null = null): Volume {
    const Mountpoint = join(this.#dir, 'volumes', Name, '_data');
    const volume = this.#volumes.get(Name) ?? { Name, Driver: 'local', Mountpoint, Labels, Options };
    mkdirSync(Mountpoint, { recursive: true });
    this.#volumes.set(Name, volume);
    return volume;
  }

  createContainer(name: string, request: CreateRequest): Container {
    const mounts = request.HostConfig.Mounts.map(({ Type, Source, Target, ReadOnly, VolumeOptions }): Mount => {
      const mount = { Type, Source, Destination: Target, RW: !ReadOnly };
      if (Type !== 'volume') return mount;
      const volume = this.createVolume(Source, VolumeOptions?.Labels, VolumeOptions?.DriverConfig?.Options);
      return { ...mount, Name: Source, Source: volume.Options?.device ?? volume.Mountpoint };
    });
    const container = new Container(name, request, mounts);
    mkdirSync(join(this.#directoryOf(container), 'upper'), { recursive: true });
    this.#containers.set(container.id, container);
    return container;
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { pathname, searchParams } = new URL(request.url ?? '', 'http://engine');
    const route = `${request.method} ${decodeURIComponent(pathname)}`;
    if (route === 'GET /events') {
      // Only the ends of containers are reported, and none from before the request.
      if (filter(searchParams, 'event').includes('die')) this.#subscribers.add(response);
      response.once('close', () => this.#subscribers.delete(response)).flushHeaders();
      return;
    }
    const [status, body] = await text(request)
      .then((sent) => this.#answer(route, searchParams, JSON.parse(sent || '{}')))
      .catch((error: Error): Reply => [500, { message: error.message }]);
    response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body));
  }

  async #answer(route: string, query: URLSearchParams, body: unknown): Promise<Reply> {
    const [method, kind, name = '', action = ''] = route.split(/ \/|\//);
    switch (route) {
      case 'GET /_ping':
        return [200, 'OK'];
      case 'GET /version':
        return [200, { Version: '24.0.0', ApiVersion: '1.43' }];
      case 'GET /info':
        return [
          200,
          { Driver: 'overlay2', DockerRootDir: this.#dir, NCPU: availableParallelism(), MemTotal: totalmem() },
        ];
      case 'GET /networks':
        return [200, []];
      case 'GET /networks/bridge':
        return [200, { Created: this.#startedAt }];
      case 'GET /images/json':
        return [200, [this.#image]];
      case 'GET /containers/json':
        return [200, this.#list(query)];
      case 'POST /containers/create':
        if (this.#find(query.get('name') ?? '')) return [409, { message: 'the name is already in use' }];
        return [201, { Id: this.createContainer(query.get('name') ?? '', body as CreateRequest).id }];
      case 'GET /volumes':
        return [
          200,
          { Volumes: [...this.#volumes.values()].filter((v) => hasLabels(v.Labels, filter(query, 'label'))) },
        ];
      case 'POST /volumes/create':
        return [201, this.createVolume((body as Volume).Name, (body as Volume).Labels)];
    }
    if (method === 'GET' && kind === 'networks') return missing('network');
    const [, reference, verb] = /^\w+ \/images\/(.+:[^/]+)(?:\/(json|tag))?$/.exec(route) ?? [];
    if (reference !== undefined) return this.#answerForImage(verb, reference, query);
    if (kind === 'volumes') return this.#answerForVolume(method === 'DELETE', name);
    const container = this.#find(name);
    if (kind === 'containers' && container === undefined) return missing(`container: ${name}`);
    if (kind === 'containers' && action === 'stats')
      return [200, { read: new Date().toISOString(), memory_stats: { usage: 2 ** 20 } }];
    const reply = container && (await this.#answerForContainer(`${method} ${action}`, container, query));
    if (reply === undefined) this.unsupported.add(route.replace(/[0-9a-f]{64}/, 'ID'));
    return reply ?? [501, { message: `${route} is not implemented` }];
  }

  get #image(): object {
    const platform = { Os: 'linux', Architecture: process.arch === 'x64' ? 'amd64' : process.arch };
    const RootFS = { Layers: [IMAGE_ID] };
    return { Id: IMAGE_ID, RepoTags: [...this.#tags], RepoDigests: [], Size: 1, Config: {}, RootFS, ...platform };
  }

  /** Without a verb, it removes the tag. */
  #answerForImage(verb: string | undefined, reference: string, query: URLSearchParams): Reply {
    if (reference !== IMAGE_ID && !this.#tags.has(reference)) return missing(`image: ${reference}`);
    if (verb === 'tag') this.#tags.add(`${query.get('repo')}:${query.get('tag')}`);
    if (verb === undefined) this.#tags.delete(reference);
    return [200, this.#image];
  }

  #answerForVolume(removes: boolean, name: string): Reply {
    if (!this.#volumes.has(name)) return missing('volume');
    if (!removes) return [200, this.#volumes.get(name)];
    if ([...this.#containers.values()].some(({ mounts }) => mounts.some(({ Name }) => Name === name)))
      return [409, { message: 'volume is in use' }];
    rmSync(join(this.#dir, 'volumes', name), { recursive: true });
    this.#volumes.delete(name);
    return [204];
  }

  async #answerForContainer(action: string, container: Container, query: URLSearchParams): Promise<Reply | undefined> {
    switch (action) {
      case 'GET json':
        return [200, this.#inspect(container)];
      case 'POST start':
        if (container.status === 'running') return [304];
        await this.start(container);
        return [204];
      case 'POST kill':
        if (container.status !== 'running') return [409, { message: 'the container is not running' }];
        if (/KILL|^9$/.test(query.get('signal') ?? 'KILL')) await container.kill();
        else if (!container.isStopping) {
          container.isStopping = true;
          this.#listener.stopping(container);
        }
        return [204];
      case 'POST wait':
        await container.exited;
        return [200, { StatusCode: container.exitCode }];
      case 'POST rename':
        container.name = query.get('name') ?? '';
        return [204];
      case 'DELETE ':
        await container.kill();
        this.#containers.delete(container.id);
        rmSync(this.#directoryOf(container), { recursive: true, force: true });
        return [204];
      default:
        return undefined;
    }
  }

  async start(container: Container): Promise<void> {
    await container.start(this.#cgroup);
    void container.exited.then(() => {
      const Attributes = { ...container.config.Labels, exitCode: String(container.exitCode) };
      const event = { Action: 'die', timeNano: Date.now() * 1e6, Actor: { ID: container.id, Attributes } };
      for (const subscriber of this.#subscribers) subscriber.write(`${JSON.stringify(event)}\n`);
    });
    if (container.status === 'running') this.#listener.started(container);
  }

  #find(idOrName: string): Container | undefined {
    return this.#containers.get(idOrName) ?? [...this.#containers.values()].find(({ name }) => name === idOrName);
  }

  #directoryOf({ id }: Container): string {
    return join(this.#dir, 'containers', id);
  }

  /** Newest first. */
  #list(query: URLSearchParams): object[] {
    const [labels, volumes] = [filter(query, 'label'), filter(query, 'volume')];
    return [...this.#containers.values()]
      .filter(({ status }) => status === 'running' || ['true', '1'].includes(query.get('all') ?? ''))
      .filter(({ config }) => hasLabels(config.Labels, labels))
      .filter(({ mounts }) => volumes.length === 0 || mounts.some(({ Name = '' }) => volumes.includes(Name)))
      .reverse()
      .map(({ id, name, config, status, exitCode, mounts, createdAt }) => ({
        ...{ Id: id, Names: [`/${name}`], Image: IMAGE, ImageID: IMAGE_ID, Labels: config.Labels, Mounts: mounts },
        ...{ State: status, Status: status === 'exited' ? `Exited (${exitCode})` : status, Ports: [] },
        Created: Math.floor(createdAt.getTime() / 1000),
      }));
  }

  #inspect(container: Container): object {
    const { id, name, config, status, pid, startedAt = '0001-01-01T00:00:00Z', exitCode, mounts } = container;
    return {
      ...{ Id: id, Name: `/${name}`, Image: IMAGE_ID, Created: container.createdAt, Mounts: mounts },
      ...{
        Config: { User: '', ...config },
        HostConfig: config.HostConfig,
        NetworkSettings: { Ports: {}, Networks: {} },
      },
      State: { Status: status, Running: status === 'running', Pid: pid, StartedAt: startedAt, ExitCode: exitCode },
      GraphDriver: { Data: { UpperDir: join(this.#directoryOf(container), 'upper') } },
    };
  }
}
