import { mkdir, realpath } from 'node:fs/promises';
import { dirname } from 'node:path';
import { tryProgram } from '#adapters/process/run-program.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { formatBytes } from '#model/human-units.ts';
import { removeTree } from '#features/compute/job-files/service.ts';
import { TEST_STACK_LIMITS } from '../model.ts';
import { mountOverlay } from '../mount/snapshot-mount.ts';

// Makes a private view of one host path. It is a copy where that is possible, because the kernel leaves undefined what an overlay
// shows of files that change below it (Documentation/filesystems/overlayfs.rst), and takes no FAT or exFAT as a lower layer.
//
// Programs read the path, since it may be on a share that hangs.

const MEASURE_MS = 10_000;
const COPY_MS = 300_000;
/** `cp` fails if a file vanishes meanwhile. */
const COPY_ATTEMPTS = 3;

export interface ViewContext {
  readonly signal: AbortSignal;
  /** Why the machine has no spare disk space for so many bytes. */
  readonly whyNoRoom: (bytes: number) => Promise<string | undefined>;
}

interface Source {
  /** Without symbolic links. */
  readonly path: string;
  readonly isFile: boolean;
}

const run = (argv: readonly string[], ms: number, { signal }: ViewContext) =>
  tryProgram(argv, { signal: AbortSignal.any([signal, AbortSignal.timeout(ms)]) });

/** Returns why the path was not copied into `view`, which is empty then. */
async function copyInto(view: string, { path, isFile }: Source, ctx: ViewContext): Promise<string | undefined> {
  if (isWithin(await realpath(view), path)) return "it contains the peer's data directory";
  const kibibytes = Number.parseInt((await run(['du', '-skx', path], MEASURE_MS, ctx)).stdout, 10);
  if (Number.isNaN(kibibytes)) return `it could not be measured in ${MEASURE_MS / 1000} s`;
  if (kibibytes * 1024 > TEST_STACK_LIMITS.hostPathBytes)
    return `it has more than ${formatBytes(TEST_STACK_LIMITS.hostPathBytes)}`;
  const shortage = await ctx.whyNoRoom(kibibytes * 1024);
  if (shortage !== undefined) return shortage;
  for (let attempt = 1; ; attempt++) {
    const { failure, stderr } = await run(['cp', '-ax', isFile ? path : `${path}/.`, view], COPY_MS, ctx);
    if (failure === undefined) return undefined;
    await removeTree(view);
    await mkdir(view);
    if (failure.kind === 'aborted') return `it could not be copied in ${COPY_MS / 1000} s`;
    if (attempt === COPY_ATTEMPTS) return stderr.split('\n')[0] || failure.error.message;
  }
}

/**
 * Fills `view`, an empty directory in `layer`, with the content of a directory, or with a file under its own name. Throws
 * runtime_failed if it can be neither copied nor covered by an overlay.
 */
export async function makePrivateView(source: Source, layer: string, view: string, ctx: ViewContext): Promise<void> {
  const whyNotCopied = await copyInto(view, source, ctx);
  ctx.signal.throwIfAborted();
  if (whyNotCopied === undefined) return;
  try {
    await mountOverlay(source.isFile ? dirname(source.path) : source.path, layer, view);
  } catch (cause) {
    const message = `${source.path} cannot be copied (${whyNotCopied}), and ${toTaskOrgError(cause).message}`;
    const hint = 'an overlay needs root, and another file system than FAT or exFAT; on those, bind the path read-only';
    throw new TaskOrgError('runtime_failed', message, { cause, hint });
  }
}
