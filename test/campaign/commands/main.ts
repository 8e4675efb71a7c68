import { existsSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { number } from '../options.ts';
import { runCommands } from './campaign.ts';
import { commandsPassed, formatReport, formatSequence } from './report.ts';

const DEFAULTS = { sequences: '500', parallel: '24' };
/** Fewer may leave out a kind by chance. */
const SEQUENCES_FOR_ALL_KINDS = 100;

const USAGE = `usage: npm run campaign -- commands [options]

  --sequences N   default ${DEFAULTS.sequences}; from ${SEQUENCES_FOR_ALL_KINDS} on, every kind of command and fault must occur
  --seed TEXT     the sequences get the seeds TEXT/1, TEXT/2 and so on (default: a new one, printed)
  --seed TEXT/N   instead: only that sequence, with its transcript; takes a list with commas.
                  TEXT/N+none has no deleting command, and TEXT/N+down-v little else than that one
  --dist DIR      the build under test (default: this one)
  --parallel N    sequences at a time (default ${DEFAULTS.parallel})
  --logs DIR      write the peers' logs and all transcripts there

Needs root and cgroup v2. Exit code: 0 passed, 1 failed, 2 it could not be run.`;

type Print = (text: string) => void;

/** Returns the exit code. Throws on a wrong option, and when the cluster cannot be started. */
export async function commandsMain(args: readonly string[], out: Print, err: Print): Promise<number> {
  const { values } = parseArgs({
    args: [...args],
    options: {
      sequences: { type: 'string', default: DEFAULTS.sequences },
      seed: { type: 'string', default: String(Math.floor(Math.random() * 1e9)) },
      dist: { type: 'string' },
      parallel: { type: 'string', default: DEFAULTS.parallel },
      logs: { type: 'string' },
      help: { type: 'boolean', default: false },
    },
  });
  if (values.help) {
    out(USAGE);
    return 0;
  }
  const dist = resolve(values.dist ?? dirname(peerProgram()));
  if (!existsSync(join(dist, 'task-org.js')))
    throw new Error(`--dist: ${dist} has no task-org.js; name a build's dist directory`);
  const isReplay = values.seed.includes('/');
  const length = number('sequences', values.sequences, 1, 10_000);
  const seeds = isReplay ? values.seed.split(',') : Array.from({ length }, (_, i) => `${values.seed}/${i + 1}`);
  err(`  seed ${values.seed}`);
  const interruption = new AbortController();
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => interruption.abort());
  let done = 0;
  const report = await runCommands({
    ...{ seeds, dist, logDir: values.logs, signal: interruption.signal },
    parallel: number('parallel', values.parallel, 1, 100),
    onSequence: (sequence) => {
      if (interruption.signal.aborted) return;
      if (isReplay || sequence.findings.length > 0) out(formatSequence(sequence));
      if (++done % 25 === 0) err(`  ${done} of ${seeds.length} sequences`);
    },
  });
  const needsAll = seeds.length >= SEQUENCES_FOR_ALL_KINDS;
  out(formatReport(report, needsAll));
  if (interruption.signal.aborted) return 2;
  return commandsPassed(report, needsAll) ? 0 : 1;
}
