import type { TaskRecord } from '#model/records.ts';
import { isAddedOwner } from '#model/task-mounts.ts';
import type { ApiContext } from '#services/api/context.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { serviceOf } from '../core/judge.ts';
import { TEST_STACK_LIMITS } from '../model.ts';

const LINES = { failed: 200, others: 30 } as const;
const READ_TIMEOUT_MS = 10_000;

async function lastLines({ logs }: ApiContext, task: TaskRecord, tail: number, signal: AbortSignal): Promise<string> {
  const within = AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MS)]);
  const decoder = new TextDecoder();
  let text = '';
  try {
    for await (const event of (await logs.read({ taskId: task.id, slot: 0 }, { tail }, within)) ?? []) {
      text += event.stream === 'mark' ? `(${event.text})\n` : decoder.decode(event.data, { stream: true });
      text = text.slice(-TEST_STACK_LIMITS.logLength);
    }
  } catch {
    text += '(the rest of its output could not be read)\n';
  }
  const lines = text.trimEnd().split('\n');
  return text === '' ? '' : lines.map((line) => `${serviceOf(task.spec)} | ${line}\n`).join('');
}

/** The last output of a test stack's services, within the limit of a record. The one that failed comes last, and gets two thirds. */
export async function outputOf(
  api: ApiContext,
  testStack: string,
  failed: TaskRecord,
  signal: AbortSignal,
): Promise<string> {
  const others = stackTasks(api.driver.peer.state(), testStack).filter(
    ({ id, spec }) => id !== failed.id && !isAddedOwner(spec),
  );
  const lastOf = (text: string, length: number): string =>
    text.length <= length ? text : text.slice(text.length - length).replace(/^.*\n(?=.)/, '');
  const share = Math.floor(TEST_STACK_LIMITS.logLength / 3);
  const texts: string[] = [];
  for (const task of others)
    texts.push(lastOf(await lastLines(api, task, LINES.others, signal), Math.floor(share / others.length)));
  texts.push(lastOf(await lastLines(api, failed, LINES.failed, signal), 2 * share));
  return texts.join('').toWellFormed();
}
