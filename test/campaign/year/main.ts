import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { distDirectory, number, oneOf } from '../options.ts';
import { runYear, type YearReport } from './campaign.ts';
import { FAULTS, KINDS } from './schedule.ts';

const USAGE = `usage: npm run campaign -- year [options]

  --steps N        default 50
  --machines 2|3   two have a tie-breaker (default 3)
  --seed TEXT      of the schedule (default: a new one, printed)
  --kinds A,B      only these of: ${KINDS.join(', ')}
  --faults A,B     every command meets one of these: ${FAULTS.join(', ')}
  --no-clean-up    do not wait up to 13 minutes at the end for spare copies to be deleted
  --dist DIR       the build under test (default: this one)
  --prefix NAME    of the hosts; campaigns side by side need different ones, and subnets (default toyear)
  --subnet CIDR    default 10.84.0.0/24; containers get the next second octet
  --dir DIR        disks and logs (default: under ${tmpdir()})
  --keep           leave the hosts as they are at the end
  --json           the report as JSON

Needs root. Exit code: 0 no finding, 1 a finding, 2 it could not be run.`;

type Print = (text: string) => void;

function formatYear({ seed, machines, steps, acknowledged, finding }: YearReport): string {
  const passed = `seed ${seed}, ${machines} machines: ${steps.length} steps without a finding, ${acknowledged} writes acknowledged`;
  if (finding === undefined) return passed;
  return `${passed}\nFINDING (${finding.kind}) at ${finding.step}: ${finding.message}\nThe transcript and the logs are in ${finding.evidence}`;
}

/** Returns the exit code. Throws on a wrong option, and when the home cannot be set up. */
export async function yearMain(args: readonly string[], out: Print, err: Print): Promise<number> {
  const { values } = parseArgs({
    args: [...args],
    options: {
      steps: { type: 'string', default: '50' },
      machines: { type: 'string', default: '3' },
      seed: { type: 'string', default: String(Math.floor(Math.random() * 1e9)) },
      kinds: { type: 'string', default: KINDS.join() },
      faults: { type: 'string' },
      'no-clean-up': { type: 'boolean', default: false },
      dist: { type: 'string' },
      prefix: { type: 'string', default: 'toyear' },
      subnet: { type: 'string', default: '10.84.0.0/24' },
      dir: { type: 'string' },
      keep: { type: 'boolean', default: false },
      json: { type: 'boolean', default: false },
      help: { type: 'boolean', default: false },
    },
  });
  if (values.help) {
    out(USAGE);
    return 0;
  }
  const { seed, prefix, subnet, keep } = values;
  const dist = distDirectory(values.dist);
  err(`  seed ${seed}`);
  const report = await runYear({
    ...{ seed, prefix, subnet, keep, dist },
    steps: number('steps', values.steps, 1, 10_000),
    machines: number('machines', values.machines, 2, 3),
    kinds: values.kinds.split(',').map((kind) => oneOf('kinds', kind, KINDS)),
    faults: values.faults?.split(',').map((fault) => oneOf('faults', fault, FAULTS)) ?? FAULTS,
    isAlwaysFaulty: values.faults !== undefined,
    checksCleanUp: !values['no-clean-up'],
    dir: values.dir ?? join(tmpdir(), `task-org-campaign-${prefix}`),
    log: (message) => err(`  ${message}`),
  });
  out(values.json ? JSON.stringify(report) : formatYear(report));
  return report.finding === undefined ? 0 : 1;
}
