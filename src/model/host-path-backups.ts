import { hash } from 'node:crypto';
import { posix } from 'node:path';
import { type DataSetId, dataSetOf, partsOfDataSet } from './backups.ts';
import { isWithin, mayHoldData } from './host-access.ts';
import type { NodeId } from './ids.ts';
import { quoteWord } from './shell-words.ts';
import { needsShare } from './shares.ts';
import type { Bind, ContainerOptions } from './task-container.ts';

// The backups of a host path are a data set of their own, one for each path and machine. No task owns it, so no start, failover,
// rollback or restore of a task writes to the path.

export const HOST_PATH_BACKUPS_VERSION = 15;
/** The only part of such a backup. For a single file, it is a directory with that file. */
export const HOST_PATH_PART = 'volume/files';

const SET_ID = /^host-[a-zA-Z0-9-]{0,30}-([0-9a-f]{8})-[0-9a-f]{6}\.0$/;

export const writtenDataBinds = ({ binds = [] }: ContainerOptions): Bind[] =>
  binds.filter((bind) => !bind.readOnly && !needsShare(bind) && !bind.filesystem && mayHoldData(bind.source));

const digestOf = (text: string, length: number): string => hash('sha256', text).slice(0, length);

/** Such as `host-srv-media-PATHHASH-MACHINEHASH.0`. The name is stored in exports: it must never change for a given path. */
export function hostPathSetOf(node: NodeId, path: string): DataSetId {
  const readable = path
    .replaceAll(/[^A-Za-z0-9]+/g, '-')
    .slice(-30)
    .replace(/^-/, '');
  return dataSetOf(`host-${readable}-${digestOf(path, 8)}-${digestOf(node, 6)}`, 0);
}

export const isHostPathSet = (id: string): boolean => SET_ID.test(id);

/** Whether it holds that path of any machine. An export has only the names of data sets. */
export const isSetOfPath = (id: string, path: string): boolean => SET_ID.exec(id)?.[1] === digestOf(path, 8);

/** The host path behind a path in a container, unless the container only reads it, or sees a volume there. */
export function hostPathBehind(
  spec: ContainerOptions & { readonly volumes: readonly { readonly path: string }[] },
  text: string,
): string | undefined {
  if (!text.startsWith('/') || text.split('/').includes('..')) return undefined;
  const path = posix.resolve(text);
  const [target] = [...(spec.binds ?? []).map((bind) => bind.target), ...spec.volumes.map((volume) => volume.path)]
    .map((one) => posix.resolve('/', one))
    .filter((one) => isWithin(path, one))
    .sort((a, b) => b.length - a.length);
  const bind = writtenDataBinds(spec).find((one) => posix.resolve('/', one.target) === target);
  return bind && posix.join(bind.source, posix.relative(bind.target, path));
}

/** Copies a backup's files to their path. It runs on the machine that is to have them. */
export function copyBackCommand(set: DataSetId, path: string, isFile = false): string {
  const from = `${partsOfDataSet(set).taskName}:/${isFile ? posix.basename(path) : '.'}`;
  return `sudo mkdir -p ${quoteWord(posix.dirname(path))} && sudo task-org volume cp -a ${quoteWord(from)} ${quoteWord(path)}`;
}

/** In the data set of a host path, `/` is the top of its files. Any other data set's path stays as it is. */
export const inHostPathSet = (set: DataSetId, path: string): string =>
  isHostPathSet(set) && path.startsWith('/') ? HOST_PATH_PART + path : path;
