import { createHash } from 'node:crypto';
import { createReadStream, existsSync, readdirSync, readFileSync, realpathSync, statSync } from 'node:fs';
import { machine, type } from 'node:os';
import { dirname, join } from 'node:path';
import { Readable } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import { pipeline } from 'node:stream/promises';
import { createGzip } from 'node:zlib';
import { pack } from 'tar-stream';
import { releaseIdOf } from '#adapters/host/own-release.ts';
import { TaskOrgError } from '#model/errors.ts';
import { platformOf } from '#model/platform.ts';
import { type Artifact, type Format, openRelease } from '#features/cluster/local-install/client.ts';

/** Packages that dist/ loads at run time. All others are bundled into it. */
export const RUNTIME_PACKAGES = [
  'classic-level',
  'koffi',
  'dockerode',
  'ssh2',
  'systeminformation',
  '@fastify/swagger-ui',
];

type File = readonly [name: string, source: string];
interface Manifest {
  readonly version: string;
  readonly dependencies?: Readonly<Record<string, string>>;
  readonly optionalDependencies?: Readonly<Record<string, string>>;
}

interface Target {
  /** From `uname -sm`. */
  readonly platform: string;
  /** From `node --version`. Empty without Node. */
  readonly node: string;
  readonly format: Format;
}

export interface Shipment {
  /** A .deb, or a gzipped tar with one top-level folder. */
  readonly bytes: Readable;
  /** The host has to supply these. */
  readonly lacks?: { readonly node: boolean; readonly packages: boolean };
}

export interface Release {
  /** The version and a hash of the program. */
  readonly id: string;
  /** Throws if it has nothing that fits. */
  shipmentFor(target: Target): Promise<Shipment>;
}

const manifestOf = (dir: string): Manifest => JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8')) as Manifest;

export function filesBelow(dir: string, prefix: string): File[] {
  return readdirSync(dir)
    .sort()
    .flatMap((name): File[] => {
      const [source, target] = [join(dir, name), join(prefix, name)];
      if (name === 'node_modules' || target === 'dist/types' || /\.(map|d\.ts)$/.test(name)) return [];
      const stat = statSync(source, { throwIfNoEntry: false });
      return stat?.isDirectory() ? filesBelow(source, target) : stat?.isFile() ? [[target, source]] : [];
    });
}

function findPackage(name: string, from: string): string | undefined {
  const dir = join(from, 'node_modules', name);
  if (existsSync(join(dir, 'package.json'))) return realpathSync(dir);
  return from === dirname(from) ? undefined : findPackage(name, dirname(from));
}

/** Nests each package below its user, unless the same one is visible from there. That works whatever the local layout is. */
export function packageFiles(
  needs: Omit<Manifest, 'version'>,
  from: string,
  prefix: string,
  visible: ReadonlyMap<string, string>,
): File[] {
  const added = new Map<string, string>();
  for (const name of Object.keys({ ...needs.dependencies, ...needs.optionalDependencies })) {
    const dir = findPackage(name, from);
    if (dir === undefined && needs.optionalDependencies?.[name] === undefined)
      throw new TaskOrgError('not_found', `the package ${name} is missing from this installation`, {
        hint: 'install task-org again',
      });
    if (dir !== undefined && visible.get(name) !== dir) added.set(name, dir);
  }
  return [...added].flatMap(([name, dir]) => {
    const target = join(prefix, 'node_modules', name);
    return [...filesBelow(dir, target), ...packageFiles(manifestOf(dir), dir, target, new Map([...visible, ...added]))];
  });
}

function tarOf(files: readonly File[]): Readable {
  const tar = pack();
  const gzip = createGzip({ level: 1 });
  const write = async (): Promise<void> => {
    for (const [name, source] of files) {
      const { size, mode } = statSync(source);
      await pipeline(
        createReadStream(source),
        tar.entry({ name: `task-org/${name}`, size, mode: mode & 0o100 ? 0o755 : 0o644 }),
      );
    }
    tar.finalize();
  };
  Promise.all([write(), pipeline(tar, gzip)]).catch((error: Error) => gzip.destroy(error));
  return gzip;
}

const isRecentNode = (version: string): boolean => Number.parseInt(version.slice(1), 10) >= 26;

/** The program that is installed in `root`. */
export function localRelease(root: string): Release {
  const program: File[] = [
    ['package.json', join(root, 'package.json')],
    ...['dist', 'scenarios'].flatMap((dir) => filesBelow(join(root, dir), dir)),
  ];
  const hash = createHash('sha256');
  for (const [name, source] of program) hash.update(`${name}\0`).update(readFileSync(source));
  const dependencies = Object.fromEntries(RUNTIME_PACKAGES.map((name) => [name, '*']));
  const packages = (): File[] => packageFiles({ dependencies }, root, '', new Map());
  const releaseId = releaseIdOf(root);
  return {
    id: releaseId ?? `${manifestOf(root).version}-${hash.digest('hex').slice(0, 12)}`,
    shipmentFor: async ({ platform, node, format }) => {
      if (format === 'deb')
        throw new TaskOrgError('refused', 'it has the Debian package of another release', {
          hint: 'pass --release with the .deb that it should get',
        });
      const lacks = { node: isRecentNode(node), packages: platform !== `${type()} ${machine()}` };
      if (lacks.packages && !lacks.node)
        throw new TaskOrgError('refused', `this machine's Node does not run on ${platform}`, {
          hint: 'pass --release with a tarball for it, or install Node 26 or newer, with npm, on the host',
        });
      if (releaseId !== undefined && !lacks.packages) return { bytes: tarOf([...filesBelow(root, ''), ...packages()]) };
      const files = [
        ...program,
        ...(releaseId === undefined ? [] : [['release.json', join(root, 'release.json')] as const]),
        ...(lacks.packages ? [] : packages()),
        ...(lacks.node ? [] : [['node', process.execPath] as const]),
      ];
      return { bytes: tarOf(files), lacks };
    },
  };
}

/** The files of `npm run release`. Each is read once, and checked in full before a host gets any of it. */
export async function publishedRelease(source: string): Promise<Release> {
  const { id, artifacts } = await openRelease(source);
  const contents = new Map<Artifact, Promise<Buffer>>();
  return {
    id,
    shipmentFor: async ({ platform, format }) => {
      const [system = '', arch = ''] = platform.toLowerCase().split(' ');
      const artifact = artifacts.find(
        (one) => one.format === format && platformOf(one.arch) === platformOf(arch, system),
      );
      if (artifact === undefined)
        throw new TaskOrgError('not_found', `it needs a ${format === 'deb' ? '.deb' : 'tarball'} for ${platform}`, {
          hint: `${source} has only ${artifacts.map(({ name }) => name).join(', ')}`,
        });
      const content = contents.get(artifact) ?? buffer(artifact.read());
      contents.set(artifact, content);
      return { bytes: Readable.from(await content) };
    },
  };
}
