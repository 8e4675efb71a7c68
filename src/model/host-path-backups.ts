import { type DataSetId, dataSetOf, partsOfDataSet } from './backups.ts';
import { mayHoldData } from './host-access.ts';
import type { NodeId } from './ids.ts';
import { hashText } from './rendezvous.ts';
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

const hexOf = (text: string): string => hashText(text).toString(16).padStart(8, '0');

/** Such as `host-srv-media-PATHHASH-MACHINEHASH.0`. The name is stored in exports: it must never change for a given path. */
export function hostPathSetOf(node: NodeId, path: string): DataSetId {
  const readable = path
    .replaceAll(/[^A-Za-z0-9]+/g, '-')
    .slice(-30)
    .replace(/^-/, '');
  return dataSetOf(`host-${readable}-${hexOf(path)}-${hexOf(node).slice(0, 6)}`, 0);
}

export const isHostPathSet = (id: string): boolean => SET_ID.test(id);

/** Whether it holds that path of any machine. An export has only the names of data sets. */
export const isSetOfPath = (id: string, path: string): boolean => SET_ID.exec(id)?.[1] === hexOf(path);

/** Copies a backup's files to their path. It runs on the machine that is to have them. */
export function copyBackCommand(set: DataSetId, path: string, isFile = false): string {
  const slash = path.lastIndexOf('/');
  const from = `${partsOfDataSet(set).taskName}:/${isFile ? path.slice(slash + 1) : '.'}`;
  return `sudo mkdir -p ${quoteWord(path.slice(0, slash) || '/')} && sudo task-org volume cp -a ${quoteWord(from)} ${quoteWord(path)}`;
}

/** In the data set of a host path, `/` is the top of its files. Any other data set's path stays as it is. */
export const inHostPathSet = (set: DataSetId, path: string): string =>
  isHostPathSet(set) && path.startsWith('/') ? HOST_PATH_PART + path : path;
