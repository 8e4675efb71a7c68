import { existsSync, readdirSync, realpathSync, statSync } from 'node:fs';
import { basename, join, resolve } from 'node:path';
import { peerIdFromPrivateKey } from '@libp2p/peer-id';
import { Type } from 'typebox';
import { FORMER_IDS } from '#adapters/data-dir/cluster-change.ts';
import { loadCredentials, loadIdentity, readOptionalText } from '#adapters/data-dir/data-dir.ts';
import { openLevelStore } from '#adapters/level/level-store.ts';
import { argumentsOf, listProcesses } from '#adapters/process/proc-fs.ts';
import { defaultDataDir, installedService, isRoot, SYSTEM_DATA_DIR } from '#client/local-peer.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { restoreState } from '#core/state/snapshot.ts';
import type { ClusterState } from '#core/state/types.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { checker, Str } from '#model/record-schemas.ts';
import { SILENT_LOG } from '#ports/log.ts';

/** A peer with the identities and clusters that it has now or had before. */
export interface Peer {
  /** As the peer was given it. */
  readonly givenDir: string;
  /** Without symbolic links. */
  readonly dir: string;
  readonly nodes: readonly string[];
  /** `dir` holds that cluster's files. */
  readonly clusters: readonly { readonly id: string; readonly dir: string }[];
}

/** Any two of these mark a peer's data directory. */
export const MARKERS = ['run/compiled', 'cluster.json', 'identity.key', FORMER_IDS, 'format-version', '.probe'];

export const refused = (message: string, hint: string): TaskOrgError => new TaskOrgError('refused', message, { hint });
export const realPath = (path: string): string => (existsSync(path) ? realpathSync(path) : resolve(path));
export const namesIn = (dir: string): string[] => (existsSync(dir) ? readdirSync(dir) : []);
export const isArchive = (name: string): boolean => /^(previous-cluster-\d+|cluster-change)$/.test(name);

/** Throws unless the directory is empty, missing, or that of a peer of this user. */
export function chooseDataDir(named: string | undefined): string {
  const usual = [...new Set([defaultDataDir(), ...(isRoot() ? [SYSTEM_DATA_DIR] : [])])].filter(existsSync);
  const known = named ?? installedService()?.dataDir;
  if (known === undefined && usual.length > 1)
    throw refused(`there are data directories in ${usual.join(' and ')}`, 'choose one with --data-dir');
  const dir = resolve(known ?? usual[0] ?? defaultDataDir());
  if (!existsSync(dir)) return dir;
  const { uid } = statSync(existsSync(join(dir, 'run')) ? join(dir, 'run') : dir);
  if (uid !== process.getuid?.())
    throw refused(`${dir} belongs to user ${uid}`, `run this as that user${uid === 0 ? ', with sudo' : ''}`);
  return dir;
}

export const isDataDir = (dir: string): boolean => MARKERS.filter((name) => existsSync(join(dir, name))).length > 1;

const checkIds = checker(Type.Object({ node: Type.Optional(Str(128)), cluster: Type.Optional(Str(128)) }));

/** Of the peer and the cluster whose files are in `dir`. Skips damaged files, since a peer that cannot start must be removable. */
export async function readIds(dir: string): Promise<{ node?: string; cluster?: string }> {
  const former = checkIds(parseJson(await readOptionalText(join(dir, FORMER_IDS)).catch(() => undefined)));
  if (former.ok) return former.value;
  const key = existsSync(join(dir, 'identity.key')) && (await loadIdentity(dir).catch(() => undefined));
  const credentials = await loadCredentials(dir).catch(() => undefined);
  return {
    ...(key && { node: peerIdFromPrivateKey(key).toString() }),
    ...(credentials && { cluster: credentials.clusterId }),
  };
}

export async function readPeer(givenDir: string): Promise<Peer> {
  const peer = { givenDir, dir: realPath(givenDir), nodes: [] as string[], clusters: [] as Peer['clusters'][number][] };
  for (const name of isDataDir(peer.dir) ? ['', ...namesIn(peer.dir).filter(isArchive)] : []) {
    const dir = join(peer.dir, name);
    const { node, cluster } = await readIds(dir);
    if (node) peer.nodes.push(node);
    if (cluster) peer.clusters.push({ id: cluster, dir });
  }
  return peer;
}

/** The other peers that run on this machine. */
export function otherPeers({ dir }: Peer): Promise<Peer[]> {
  const dirs = listProcesses().flatMap(({ pid }) => {
    const args = argumentsOf(pid);
    const at = args.indexOf('--data-dir');
    return basename(args[at - 1] ?? '') === 'agent.js' ? (args[at + 1] ?? []) : [];
  });
  return Promise.all(dirs.filter((other) => realPath(other) !== dir).map(readPeer));
}

/** Of a peer that does not run. Rejects if they cannot be read. */
export async function readRecords(dataDir: string): Promise<ClusterState> {
  if (!existsSync(join(dataDir, 'db'))) throw new Error('it has no records');
  const store = await openLevelStore({ dataDir, log: SILENT_LOG });
  const { state, consensus } = await store.load().finally(() => store.close());
  return restoreState(state, consensus.applied, createCatalog(FEATURE_CORES));
}
