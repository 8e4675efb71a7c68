import { createRng, type Rng } from '#model/random.ts';

// A Compose project with the habits of real ones, from a seed. Pure.

/** The recording server, at an address of the lab that looks public. No registry listens there, so a pull fails at once. */
export const OUTSIDE = '198.51.100.9';
export const RECORDER_PORT = 9025;
/** Every container has it, with `PROJECT/ID` as its value. */
export const LABEL = 'campaign.service';

export const EXPOSURES = ['all', 'loopback', 'none'] as const;
export const TAGS = ['1', '2', 'crashing', 'unhealthy', 'missing'] as const;
export const NETWORK_CHOICES = ['front', 'back', 'both'] as const;
const RESTARTS = [undefined, undefined, 'always', 'unless-stopped', 'unless-stopped', 'on-failure'] as const;

export type Exposure = (typeof EXPOSURES)[number];
export type Tag = (typeof TAGS)[number];
/** Where a service saves data, at `/srv/PLACE`. `own` is no mount, and `shared` is a named volume of several services. */
export type Place = 'named' | 'shared' | 'anonymous' | 'image' | 'bind' | 'own';

export interface Service {
  /** Its first name, which a rename does not change. */
  readonly id: string;
  readonly name: string;
  readonly role: 'server' | 'worker' | 'one-shot';
  readonly tag: Tag;
  /** A variable that the owner edits. */
  readonly revision: number;
  readonly restart: (typeof RESTARTS)[number];
  readonly hasHealthCheck: boolean;
  readonly exposure: Exposure;
  readonly port: number;
  readonly networks: (typeof NETWORK_CHOICES)[number];
  readonly places: readonly Place[];
  /** The key of its named volume, and the key whose volume `name:` keeps. */
  readonly volume: { readonly key: string; readonly formerKey?: string };
  /** How it mounts `./config`. */
  readonly config: 'ro' | 'rw' | undefined;
  readonly dependsOn: readonly string[];
  /** Of a one-shot service. */
  readonly exitCode: number;
}

export interface Project {
  readonly services: readonly Service[];
  /** Otherwise all services are in the default network. */
  readonly hasNetworks: boolean;
  /** Its owner adds `--wait` to `up`. */
  readonly waits: boolean;
  /** Of the files in `./config`. */
  readonly edition: number;
}

export const choose = <T>(rng: Rng, choices: readonly T[]): T => rng.pick(choices) as T;
export const isLongRunning = ({ role }: Service): boolean => role !== 'one-shot';
export const hasBadImage = ({ tag }: Service): boolean => tag !== '1' && tag !== '2';
export const imageName = (hasVolume: boolean, tag: Tag): string =>
  `${OUTSIDE}:5000/${hasVolume ? 'database' : 'app'}:${tag}`;

export const plainService = (id: string, role: Service['role']): Service => ({
  id,
  name: id,
  role,
  tag: '1',
  revision: 0,
  restart: undefined,
  hasHealthCheck: false,
  exposure: 'none',
  port: 0,
  networks: 'back',
  places: [],
  volume: { key: `${id}-data` },
  config: undefined,
  dependsOn: [],
  exitCode: 0,
});

export function generateProject(seed: string): Project {
  const rng = createRng(`project ${seed}`);
  const chance = (probability: number): boolean => rng.next() < probability;
  const some = (odds: Partial<Record<Place, number>>): Place[] =>
    (Object.keys(odds) as Place[]).filter((place) => chance(odds[place] ?? 0));
  const longRunning = (id: string, role: Service['role']): Service => ({
    ...plainService(id, role),
    restart: choose(rng, RESTARTS),
    hasHealthCheck: chance(0.4),
    config: choose(rng, [undefined, 'ro', 'ro', 'rw'] as const),
  });

  const services: Service[] = [];
  const dependencies = (): string[] => services.filter((one) => one.exitCode === 0 && chance(0.6)).map(({ id }) => id);
  if (chance(0.7))
    services.push({
      ...longRunning('db', 'server'),
      exposure: choose(rng, ['none', 'none', 'loopback', 'all']),
      port: 5432,
      places: [choose(rng, ['named', 'named', 'image', 'bind', 'anonymous']), ...some({ own: 0.3 })],
    });
  if (chance(0.6))
    services.push({ ...plainService('job', 'one-shot'), exitCode: chance(0.4) ? 1 : 0, dependsOn: dependencies() });
  const hasWorker = chance(0.7);
  const shared = some({ shared: hasWorker ? 0.25 : 0 });
  services.push({
    ...longRunning('web', 'server'),
    exposure: choose(rng, ['all', 'all', 'all', 'loopback']),
    port: 8080,
    networks: choose(rng, ['both', 'front']),
    places: [...shared, ...some({ named: 0.4, anonymous: 0.2, image: 0.2, bind: 0.3, own: 0.3 })],
    dependsOn: dependencies(),
  });
  if (hasWorker) services.push({ ...longRunning('worker', 'worker'), places: shared, dependsOn: dependencies() });
  return { services, hasNetworks: chance(0.5), waits: chance(0.5), edition: 0 };
}

export const bindFolder = ({ id }: Service): string => `${id}-files`;

function mountsOf(service: Service): string[] {
  const sources: Partial<Record<Place, string>> = {
    named: `${service.volume.key}:`,
    shared: 'shared:',
    anonymous: '',
    bind: `./${bindFolder(service)}:`,
  };
  const mounts = service.places.filter((place) => place in sources).map((place) => `${sources[place]}/srv/${place}`);
  if (service.config !== undefined) mounts.push(`./config:/config${service.config === 'ro' ? ':ro' : ''}`);
  return mounts;
}

function conditionOf(dependency: Service): string {
  if (dependency.role === 'one-shot') return 'service_completed_successfully';
  return dependency.hasHealthCheck ? 'service_healthy' : 'service_started';
}

function serviceEntry(project: Project, projectName: string, service: Service): object {
  const { exposure, port, networks } = service;
  const dependencies = project.services.filter(({ id }) => service.dependsOn.includes(id));
  return {
    image: imageName(service.places.includes('image'), service.tag),
    restart: service.restart,
    labels: { [LABEL]: `${projectName}/${service.id}` },
    environment: {
      PROJECT: projectName,
      ID: service.id,
      ROLE: service.role,
      REVISION: String(service.revision),
      PLACES: service.places.join(' '),
      EXIT_CODE: String(service.exitCode),
    },
    volumes: mountsOf(service),
    ports: exposure === 'none' ? undefined : [`${exposure === 'loopback' ? '127.0.0.1:' : ''}${port}:80`],
    networks: project.hasNetworks ? ['front', 'back'].filter((one) => [one, 'both'].includes(networks)) : undefined,
    healthcheck: service.hasHealthCheck ? { test: ['CMD', '/bin/healthy'], interval: '2s', retries: 3 } : undefined,
    depends_on: Object.fromEntries(dependencies.map((one) => [one.name, { condition: conditionOf(one) }])),
  };
}

export function composeFile(project: Project, name: string): object {
  const volumes: Record<string, object> = {};
  for (const { places, volume } of project.services) {
    if (places.includes('shared')) volumes.shared = {};
    if (places.includes('named')) volumes[volume.key] = volume.formerKey ? { name: `${name}_${volume.formerKey}` } : {};
  }
  return {
    services: Object.fromEntries(project.services.map((one) => [one.name, serviceEntry(project, name, one)])),
    volumes,
    networks: project.hasNetworks ? { front: {}, back: {} } : undefined,
  };
}

/** Each edition changes a file, adds one and deletes one, which is null here. */
export const configFiles = (edition: number): Record<string, string | null> => ({
  'config/mime.types': 'text/plain\n',
  'config/app.conf': `edition-${edition}\n`,
  [`config/asset-${edition}.js`]: 'script\n',
  [`config/asset-${edition - 1}.js`]: null,
});
