import { realpath } from 'node:fs/promises';
import type { LocalStamp } from '#core/backup/start.ts';
import { firstCharacters, runInReplica } from '#driver/probe.ts';
import type { DataPart } from '#model/backups.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import type { Capture, CaptureRequest, DataTrees } from '#ports/data-trees.ts';
import type { LocalData } from '#ports/local-data.ts';
import { captureWithMemory, type MemoryCapture } from './memory.ts';
import { type Pausable, type Pauses, pauseTogether } from './group-writers.ts';

// Takes one snapshot of a slot's local data. A running replica is paused for it, between its `before` and `after`
// hooks.

/** The longest pause of a replica. After that it resumes and the snapshot is retried. */
export const MAX_PAUSE_MS = 2_000;
export const HOOK_TIMEOUT_MS = 60_000;
const HOOK_OUTPUT_CHARACTERS = 1_000;

/** A running replica that may write during the snapshot. */
export interface Writer extends Pausable {
  readonly policy: BackupPolicy;
  /** Read everything, without the scan cache. */
  readonly rescan?: boolean;
  readonly tracking?: CaptureRequest['tracking'];
  readonly send?: CaptureRequest['send'];
  readonly meeting?: CaptureRequest['meeting'];
  /** Wraps the wait for a hook. */
  readonly whileWaiting?: <T>(wait: Promise<T>) => Promise<T>;
  readonly onCaptured?: (capture: Capture) => void;
  /** Members of its group, which write to the same volumes. */
  readonly members?: readonly Pausable[];
  /** Of a folder task, in place of `members`. */
  readonly pauses?: Pauses;
  /** If set, the replica's memory is captured too. Called with the reason if that fails. */
  readonly onMemoryMissing?: MemoryCapture['onMemoryMissing'];
}

/** Records the snapshot and its proposed `sequence` in the stamp. With no writer, the stamp becomes settled. */
export async function takeSnapshot(
  deps: { readonly trees: Pick<DataTrees, 'capture'>; readonly local: LocalData } & Pick<CaptureRequest, 'baseline'>,
  stamp: LocalStamp,
  writer: Writer | undefined,
  sequence: number,
  signal: AbortSignal,
): Promise<{ readonly taken: Capture; readonly stamp: LocalStamp }> {
  const [{ set }, { baseline }] = [stamp, deps];
  const previous = writer?.rescan ? null : stamp.root;
  const parts = await Promise.all(stamp.parts.map(resolveLayerLink));
  let taken: Capture;
  if (writer === undefined) taken = await deps.trees.capture({ set, parts, previous, baseline }, signal);
  else {
    const { replicaId, runtime, policy } = writer;
    const freeze = {
      ...(writer.pauses ?? pauseTogether([writer, ...(writer.members ?? [])], signal)),
      maxMs: MAX_PAUSE_MS,
    };
    await runBeforeHook(writer, signal);
    try {
      const { tracking, send, meeting } = writer;
      // Any other member has passed this step before its backup began.
      if (policy.before.length > 0) await meeting?.reach('hooked');
      const request = { set, parts, previous, baseline, freeze, tracking, send, meeting };
      const onMemoryMissing = writer.members?.length || writer.pauses ? undefined : writer.onMemoryMissing;
      if (onMemoryMissing === undefined) writer.onMemoryMissing?.('other tasks share its volumes');
      taken = await (onMemoryMissing === undefined
        ? deps.trees.capture(request, signal)
        : captureWithMemory(deps.trees, request, { replicaId, runtime, onMemoryMissing }, signal));
      writer.onCaptured?.(taken);
    } finally {
      writer.meeting?.leave();
      await runHook(writer, 'after', policy.after, AbortSignal.timeout(HOOK_TIMEOUT_MS));
    }
  }
  const written = stampAfter(stamp, taken, writer === undefined, sequence);
  await deps.local.write(written);
  return { taken, stamp: written };
}

export const stampAfter = (stamp: LocalStamp, taken: Capture, settled: boolean, sequence: number): LocalStamp => ({
  ...stamp,
  root: taken.root,
  settled,
  ...(taken.root === stamp.root ? {} : { sequence }),
  ...(taken.flushError === undefined ? {} : { unflushed: true }),
});

/** While a container exists, the engine owns its layer and the part's path is a link to it. */
export const resolveLayerLink = async ({ name, path }: DataPart): Promise<DataPart> => ({
  name,
  path: name === 'layer' ? await realpath(path).catch(() => path) : path,
});

/** A `before` command whose result is not known may have taken effect, so `after` follows it. One that reports a failure has not. */
export async function runBeforeHook(writer: Writer, signal: AbortSignal): Promise<void> {
  if (writer.policy.before.length > 0) signal.throwIfAborted();
  await runHook(writer, 'before', writer.policy.before, signal).catch(async (error: unknown) => {
    if (!hasCode(error, 'refused'))
      await runHook(writer, 'after', writer.policy.after, AbortSignal.timeout(HOOK_TIMEOUT_MS)).catch(() => {});
    throw error;
  });
}

/** The output can hold a password, so it is not in the message, which is logged. */
export class HookFailed extends TaskOrgError {
  readonly output: string;
  constructor(name: 'before' | 'after', exitCode: number | null, output: string) {
    const hint = `fix backup.${name} in the task's document${output && `; it printed: ${output}`}`;
    super('refused', `the backup's ${name} command exited with ${exitCode}`, { retryable: true, hint });
    this.output = output;
  }
}

export async function runHook(
  { replicaId, runtime, whileWaiting }: Writer,
  name: 'before' | 'after',
  command: readonly string[],
  signal: AbortSignal,
): Promise<void> {
  if (command.length === 0) return;
  const both = AbortSignal.any([signal, AbortSignal.timeout(HOOK_TIMEOUT_MS)]);
  const read = firstCharacters(HOOK_OUTPUT_CHARACTERS);
  const running = runInReplica(runtime, replicaId, command, read, both);
  const { exitCode, output } = await (whileWaiting?.(running) ?? running);
  if (exitCode !== 0) throw new HookFailed(name, exitCode, output.trim());
}
