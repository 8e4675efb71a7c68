import { CHECK_LABEL } from '#model/check-labels.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatDuration } from '#model/human-units.ts';
import { parseJson } from '#model/json.ts';
import type { TaskRecord } from '#model/records.ts';
import type { ApiContext } from '#services/api/context.ts';
import { decodeFrames, errorOfFrame, FRAME, type StreamFrame } from '#services/remote/stream-frames.ts';
import { serviceOf } from '../core/judge.ts';
import { TEST_STACK_LIMITS } from '../model.ts';

// Runs the owner's commands in the services of a healthy test stack.

export interface CommandFailure {
  readonly service: string;
  /** It has neither the command nor its output, because it is sent in alerts. */
  readonly reason: string;
  readonly output: string;
}

async function* noInput(): AsyncGenerator<StreamFrame> {}

/** Returns undefined if it exits with 0. Throws if it cannot be run. A command that hangs ends with its test stack. */
export async function runCheckCommand(
  { remote }: Pick<ApiContext, 'remote'>,
  task: TaskRecord,
  { command, timeoutMs }: { readonly command: readonly string[]; readonly timeoutMs: number },
  signal: AbortSignal,
): Promise<CommandFailure | undefined> {
  const service = serviceOf(task.spec);
  const timeout = AbortSignal.timeout(timeoutMs);
  const options = { command, env: {}, tty: false, interactive: false, user: '', workdir: '', size: null };
  const decoder = new TextDecoder();
  let output = '';
  const failure = (how: string): CommandFailure => ({
    service,
    reason: `${service}: the command of its label ${CHECK_LABEL} ${how}`,
    output: output.toWellFormed(),
  });
  try {
    const frames = decodeFrames(remote.exec(task, 0, options, noInput(), AbortSignal.any([signal, timeout])));
    for await (const { kind, body } of frames) {
      if (kind === FRAME.error) throw errorOfFrame(body);
      if (kind === FRAME.exit) {
        const { exitCode } = parseJson(new TextDecoder().decode(body)) as { exitCode: number | null };
        if (exitCode === null || timeout.aborted) break;
        return exitCode === 0 ? undefined : failure(`exited with code ${exitCode}`);
      }
      output = (output + decoder.decode(body, { stream: true })).slice(-TEST_STACK_LIMITS.logLength);
    }
  } catch (error) {
    if (!timeout.aborted) throw error;
  }
  if (timeout.aborted) return failure(`did not end within ${formatDuration(timeoutMs)}`);
  throw new TaskOrgError('unreachable', `the command of ${service} was interrupted`, { retryable: true });
}
