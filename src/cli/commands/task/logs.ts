import { addAbortSignal, type Readable } from 'node:stream';
import { type Command, Option } from 'commander';
import { LIMITS } from '#model/limits.ts';
import { decodeFrames, errorOfFrame, FRAME } from '#services/remote/stream-frames.ts';
import { clientAction, examples, whole } from '#terminal/command.ts';
import { logWriter, printMark } from '#terminal/log-output.ts';
import { addWindowOptions, hasPassed, hasWindow, timeFilter, type TimeWindow } from '#terminal/log-window.ts';

interface Flags extends TimeWindow {
  readonly follow?: boolean;
  readonly tail?: number;
  readonly previous?: boolean;
  readonly current?: boolean;
  readonly raw?: boolean;
  readonly slot: number;
}

/** How long after `--until` a followed line from before it may still arrive. */
const LATE_LINE_MS = 1000;
const MAX_LINE_BYTES = 64 * 1024;

export function logsCommand(program: Command): void {
  const command = program
    .command('logs <task>')
    .description('show the output of a task, across restarts, moves and failovers')
    .option('-f, --follow', 'follow the output')
    .option('-n, --tail <lines>', 'only the last lines, or all', (text) =>
      text === 'all' ? undefined : whole(0, LIMITS.logsTailLines)(text),
    )
    .option('-t, --timestamps', 'show timestamps')
    .option('-p, --previous', 'only the run before the latest')
    .addOption(
      new Option('--current', "only the present replica, uncut, from its machine's own log").conflicts('previous'),
    )
    .option('--raw', 'do not escape control characters on a terminal')
    .option('--slot <n>', 'which replica', whole(0), 0);
  addWindowOptions(command).addHelpText(
    'after',
    examples(
      'task-org logs web',
      'task-org logs -f --tail 20 web',
      'task-org logs --since 10m web',
      'task-org logs --previous web',
    ),
  );
  clientAction(command, async (client, task: string, options: Flags) => {
    const query = new URLSearchParams({ slot: String(options.slot) });
    const follows = options.follow === true && !hasPassed(options.until);
    if (follows) query.set('follow', 'true');
    if (options.timestamps || hasWindow(options)) query.set('timestamps', 'true');
    if (options.tail !== undefined) query.set('tail', String(options.tail));
    if (options.previous) query.set('previous', 'true');
    if (!options.current) query.set('history', 'true');
    const response = await client.stream('GET', `/v1/tasks/${encodeURIComponent(task)}/logs?${query}`);
    const over = new AbortController();
    if (follows && options.until)
      setInterval(() => hasPassed((options.until ?? 0) + LATE_LINE_MS) && over.abort(), 250).unref();
    await printLog(addAbortSignal(over.signal, response), options).catch((error: unknown) => {
      if (!over.signal.aborted) throw error;
    });
  });
}

async function printLog(frames: Readable, options: Flags): Promise<void> {
  const hasFilter = hasWindow(options);
  // A mark has no time, so it is left out only between two lines that are.
  let isInside = !hasFilter;
  const heldMarks: Uint8Array[] = [];
  const writerTo = (stream: NodeJS.WriteStream): ((bytes?: Uint8Array) => void) => {
    const write = logWriter(stream, options.raw === true);
    const filter = timeFilter(options);
    let rest = '';
    return (bytes) => {
      if (!hasFilter) return bytes && write(bytes);
      // Latin-1 keeps every byte as it is.
      const lines = (rest + Buffer.from(bytes ?? []).toString('latin1')).match(/[^\n]*\n|[^\n]+/g) ?? [];
      const last = lines.at(-1) ?? '\n';
      rest = bytes && !last.endsWith('\n') && last.length < MAX_LINE_BYTES ? (lines.pop() ?? '') : '';
      const kept = lines.map(filter);
      if (kept.length === 0) return;
      for (const mark of heldMarks.splice(0)) if (kept[0] !== undefined) printMark(mark);
      isInside = kept.at(-1) !== undefined;
      write(Buffer.from(kept.join(''), 'latin1'));
    };
  };
  const [stdout, stderr] = [writerTo(process.stdout), writerTo(process.stderr)];
  try {
    for await (const frame of decodeFrames(frames)) {
      if (frame.kind === FRAME.error) throw errorOfFrame(frame.body);
      if (frame.kind !== FRAME.mark) (frame.kind === FRAME.stderr ? stderr : stdout)(frame.body);
      else if (isInside) printMark(frame.body);
      else heldMarks.push(frame.body);
    }
  } finally {
    // Without bytes, they write an unfinished last line.
    stdout();
    stderr();
    for (const mark of heldMarks) printMark(mark);
  }
}
