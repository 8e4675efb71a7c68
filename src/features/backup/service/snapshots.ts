import { realpath } from 'node:fs/promises';
import type { LocalStamp } from '../../../core/backup/start.ts';
import type { ReplicaId } from '../../../core/reconcile/types.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import type { BackupPolicy } from '../../../model/task-spec.ts';
import type { Capture, DataPart, DataTrees } from '../../../ports/data-trees.ts';
import type { LocalData } from '../../../ports/local-data.ts';
import type { Runtime } from '../../../ports/runtime.ts';
import { captureWithMemory, type Remembering } from './memory.ts';
import { type Pausable, pauseTogether } from './group-writers.ts';

// One snapshot of a slot's data on this machine, with its hooks around the pause of the copy that writes it.

/** A copy holds still no longer than this: then it goes on, and the snapshot is tried again. */
export const MAX_PAUSE_MS = 2_000;
const HOOK_TIMEOUT_MS = 60_000;
const HOOK_OUTPUT_CHARACTERS = 1_000;

/** A copy that writes while its data is read. */
export interface Writer {
  readonly copyId: ReplicaId;
  readonly runtime: Runtime;
  readonly policy: BackupPolicy;
  /** Read everything, without the scan cache. */
  readonly rescan?: boolean;
  /** Members of its group, which write to the same volumes. */
  readonly members?: readonly Pausable[];
  /** Given: its memory is wanted too, and this is told why it is not in the snapshot. */
  readonly lacks?: Remembering['lacks'];
}

/** Remembers the snapshot in the stamp. Without a writer the data is settled by it. `sequence`: its number, should it be recorded. */
export async function takeSnapshot(
  deps: { readonly trees: DataTrees; readonly local: LocalData },
  stamp: LocalStamp,
  writer: Writer | undefined,
  sequence: number,
  signal: AbortSignal,
): Promise<{ readonly taken: Capture; readonly stamp: LocalStamp }> {
  const { set } = stamp;
  const previous = writer?.rescan ? null : stamp.root;
  const parts = await Promise.all(stamp.parts.map(whereItIs));
  let taken: Capture;
  if (writer === undefined) taken = await deps.trees.capture({ set, parts, previous }, signal);
  else {
    const { copyId, runtime, policy } = writer;
    const freeze = {
      ...pauseTogether([writer, ...(writer.members ?? [])], signal),
      maxMs: MAX_PAUSE_MS,
    };
    await runHook(writer, 'before', policy.before, signal);
    try {
      const request = { set, parts, previous, freeze };
      const lacks = writer.members?.length ? undefined : writer.lacks;
      if (lacks === undefined) writer.lacks?.('other tasks share its volumes');
      taken = await (lacks === undefined
        ? deps.trees.capture(request, signal)
        : captureWithMemory(deps.trees, request, { copyId, runtime, lacks }, signal));
    } finally {
      await runHook(writer, 'after', policy.after, AbortSignal.timeout(HOOK_TIMEOUT_MS));
    }
  }
  const written: LocalStamp = {
    ...stamp,
    root: taken.root,
    settled: writer === undefined,
    ...(taken.root === stamp.root ? {} : { sequence }),
    ...(taken.flushError === undefined ? {} : { unflushed: true }),
  };
  await deps.local.write(written);
  return { taken, stamp: written };
}

/** A container has its layer itself while it is there: a link leads to it. */
const whereItIs = async ({ name, path }: DataPart): Promise<DataPart> => ({
  name,
  path: name === 'layer' ? await realpath(path).catch(() => path) : path,
});

async function runHook(
  { copyId, runtime }: Writer,
  name: 'before' | 'after',
  command: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  if (command.length === 0) return;
  const options = { command, env: {}, tty: false, interactive: false, user: '', workdir: '', size: null };
  const both = AbortSignal.any([signal, AbortSignal.timeout(HOOK_TIMEOUT_MS)]);
  const session = await runtime.exec(copyId, options, both);
  let output = '';
  for await (const { data } of session.output)
    if (output.length < HOOK_OUTPUT_CHARACTERS) output += new TextDecoder().decode(data.subarray(0, 1024));
  const exitCode = await session.exitCode;
  if (exitCode !== 0)
    throw new TaskOrgError('refused', `the backup's ${name} command exited with ${exitCode}: ${output.trim()}`, {
      retryable: true,
      hint: `fix backup.${name} in the task's document`,
    });
}
