import { mkdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { Type } from 'typebox';
import { readOptionalText, writeWhole } from '../adapters/data-dir/data-dir.ts';
import { type Reached, type Reader, ReadingBudget } from '../core/backup/reading-budget.ts';
import { CheckProgress } from '../model/background-checks.ts';
import { parseJson } from '../model/json.ts';
import { checker, Null, Str } from '../model/record-schemas.ts';
import type { Clock } from '../ports/clock.ts';

// Runs the steps of background checks within the machine's reading budget, and keeps their progress across restarts.

export interface BudgetContext {
  readonly budget: ReadingBudget;
  readonly clock: Pick<Clock, 'mono' | 'wall'>;
}

/** Runs one step if it is due. `start` may decline to call its argument, and the step is then neither charged nor counted as failed. */
export async function stepIfDue(
  { budget, clock }: BudgetContext,
  reader: Reader,
  step: (doneBytes: number) => Promise<Reached | undefined>,
  start = (run: () => Promise<void>): Promise<void> => run(),
): Promise<void> {
  if (!budget.isDue(reader, clock.mono(), clock.wall())) return;
  await start(async () => {
    const begunAt = clock.mono();
    let reached: Reached | undefined;
    try {
      reached = await step(budget.doneBytes(reader));
    } finally {
      budget.stepEnded(reader, begunAt, clock.mono(), Math.round(clock.wall()), reached);
    }
  });
}

const checkSaved = checker(Type.Object({ checks: Type.Array(CheckProgress), lastChunk: Null(Str(128)) }));

/** `save` writes only if something has changed. If the file is missing or damaged, every check begins again. */
export async function openReadingBudget(dataDir: string): Promise<{ budget: ReadingBudget; save(): Promise<void> }> {
  const path = join(dataDir, 'trees', 'checks.json');
  const saved = checkSaved(parseJson((await readOptionalText(path).catch(() => undefined)) ?? ''));
  const budget = new ReadingBudget(saved.ok ? saved.value.checks : []);
  if (saved.ok) budget.lastChunk = saved.value.lastChunk;
  const current = (): string => JSON.stringify({ checks: budget.progress(), lastChunk: budget.lastChunk });
  let written = current();
  async function save(): Promise<void> {
    const text = current();
    if (text === written) return;
    await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    await writeWhole(path, Buffer.from(text));
    written = text;
  }
  return { budget, save };
}
