import { writeFileSync } from 'node:fs';
import { parseArgs } from 'node:util';
import { parseBytes } from '#model/human-units.ts';
import { BENCHES } from './benches.ts';
import { exitCodeOf, formatReport, MIN_SAMPLES } from './report.ts';
import { DEFAULT_DIR, DEFAULT_PREFIX, DEFAULT_SUBNET, type Side } from './rig.ts';

const USAGE = `usage: npm run bench -- NAME... [options]

${[...BENCHES].map(([name, { about }]) => `  ${name.padEnd(16)} ${about}`).join('\n')}

  --trials N                how often (default: the bench's own)
  --reference-trials N      how often the reference (default: as often as ours)
  --hosts N                 instead of the bench's own number
  --only ours|reference     one side alone
  --parts A,B               of replication: ${BENCHES.get('replication')?.parts?.join(', ')}; of library:
                            ${BENCHES.get('library')?.parts?.join(', ')} (default: all)
  --scale FACTOR            of the sizes and durations of a bench with parts, such as 0.1 for a first look (default: 1);
                            of library: only of its ten idle minutes
  --size SIZE               of offsite: measure memory with this much data too, such as 10g; of big-volume and adopt: the large files;
                            of library, files and test-stack: the larger volume, beside one of a tenth of it
  --files N                 of big-volume, adopt and library: the number of small files
  --dir DIR                 the hosts' disks (default: ${DEFAULT_DIR})
  --prefix NAME             of the hosts; benches side by side need different ones, and subnets (default: ${DEFAULT_PREFIX})
  --subnet CIDR             default ${DEFAULT_SUBNET}
  --json FILE               the reports, as JSON, too

Needs root, and the reference's own packages.
Exit code: 0 targets reached, 1 a target missed, 2 could not be run or an impossible figure, 3 fewer than ${MIN_SAMPLES} samples.`;

/** Returns the exit code. */
async function main(argv: readonly string[]): Promise<number> {
  const options = {
    trials: { type: 'string' },
    'reference-trials': { type: 'string' },
    hosts: { type: 'string' },
    only: { type: 'string' },
    parts: { type: 'string' },
    scale: { type: 'string' },
    size: { type: 'string' },
    files: { type: 'string' },
    dir: { type: 'string' },
    prefix: { type: 'string', default: DEFAULT_PREFIX },
    subnet: { type: 'string', default: DEFAULT_SUBNET },
    json: { type: 'string' },
    help: { type: 'boolean' },
  } as const;
  const { values, positionals } = parseArgs({ args: [...argv], allowPositionals: true, options });
  const unknown = positionals.find((name) => !BENCHES.has(name));
  if (values.help || positionals.length === 0 || unknown !== undefined) {
    process.stderr.write(`${unknown === undefined ? '' : `no bench '${unknown}'\n\n`}${USAGE}\n`);
    return values.help ? 0 : 2;
  }
  if (values.only !== undefined && values.only !== 'ours' && values.only !== 'reference')
    throw new Error(`--only is ours or reference, not '${values.only}'`);
  const sides: ReadonlySet<Side> = new Set(values.only === undefined ? ['ours', 'reference'] : [values.only]);
  const parts = values.parts?.split(',') ?? null;
  const scale = Number(values.scale ?? 1);
  if (!(scale > 0 && scale <= 100)) throw new Error(`--scale is a number above 0 and up to 100, not '${values.scale}'`);
  const sizeBytes = values.size === undefined ? null : parseBytes(values.size);
  if (sizeBytes === undefined) throw new Error(`--size is a size such as 10g, not '${values.size}'`);
  const writesFiles = ['big-volume', 'adopt', 'library'].some((name) => positionals.includes(name));
  if (
    sizeBytes !== null &&
    !writesFiles &&
    !['offsite', 'files', 'test-stack'].some((name) => positionals.includes(name))
  )
    throw new Error('only offsite, big-volume, adopt, library, files and test-stack take --size');
  if (values.files !== undefined && !(writesFiles && /^\d{1,7}$/.test(values.files)))
    throw new Error('--files is a number, and only big-volume, adopt and library take it');
  for (const name of positionals) {
    const known = BENCHES.get(name)?.parts;
    if (known === undefined && (values.parts ?? values.scale) !== undefined)
      throw new Error(`${name} takes neither --parts nor --scale`);
    if (parts?.some((part) => !known?.includes(part)))
      throw new Error(`--parts of ${name} are ${known?.join(', ')}, not '${values.parts}'`);
  }
  const reports = [];
  for (const name of positionals) {
    const bench = BENCHES.get(name);
    if (!bench) continue;
    const log = (message: string): void => void process.stderr.write(`  ${message}\n`);
    const trials = count('trials', values.trials) ?? bench.trials;
    const context = {
      sides,
      trials,
      referenceTrials: count('reference-trials', values['reference-trials']) ?? trials,
      hosts: count('hosts', values.hosts) ?? null,
      parts,
      scale,
      sizeBytes,
      files: values.files === undefined ? null : Number(values.files),
      dir: values.dir ?? DEFAULT_DIR,
      prefix: values.prefix,
      subnet: values.subnet,
      log,
    };
    const report = await bench.run(context);
    reports.push(report);
    process.stdout.write(`${formatReport(report)}\n\n`);
  }
  if (values.json !== undefined) writeFileSync(values.json, `${JSON.stringify(reports, null, 2)}\n`);
  return exitCodeOf(reports);
}

function count(name: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined;
  if (!/^[1-9]\d{0,3}$/.test(text)) throw new Error(`--${name} is a number from 1, not '${text}'`);
  return Number(text);
}

try {
  process.exitCode = await main(process.argv.slice(2));
} catch (error) {
  process.stderr.write(`bench: ${error instanceof Error ? error.message : String(error)}\n`);
  process.exitCode = 2;
}
