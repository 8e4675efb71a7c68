import { toTaskOrgError } from '#model/errors.ts';
import { HOOK_KEYS, type HookKind } from '#model/task-hooks.ts';
import type { ExecSession } from '#ports/runtime.ts';

/** Characters of a failed hook's output that are shown. With the rest of the message they fit an incident. */
const OUTPUT_LIMIT = 400;

export const hookName = (kind: HookKind, index: number): string => `${HOOK_KEYS[kind]}[${index}]`;

export interface Outcome {
  readonly exitCode: number;
  /** The end of standard output and standard error together. */
  readonly output: string;
}

export async function outcomeOf(session: Pick<ExecSession, 'output' | 'exitCode'>): Promise<Outcome> {
  const decoder = new TextDecoder();
  let output = '';
  for await (const { data } of session.output)
    output = (output + decoder.decode(data, { stream: true })).slice(-OUTPUT_LIMIT);
  return { exitCode: await session.exitCode, output: output.trim() };
}

/** Undefined after a success. */
export const describeFailure = (name: string, { exitCode, output }: Outcome): string | undefined =>
  exitCode === 0 ? undefined : `${name} exited with code ${exitCode}${output && `: ${output}`}`;

export const describeError = (name: string, error: unknown): string =>
  `${name} could not be run: ${toTaskOrgError(error).message.slice(0, OUTPUT_LIMIT)}`;
