import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { distDirectory, number } from '../options.ts';
import { interruptible } from '../power-cuts/campaign.ts';
import { type DockerReport, formatFailure, runAgainstDocker } from './campaign.ts';

const USAGE = `usage: npm run campaign -- docker [options]

  --steps N        default 50; a new project begins after every 12
  --seed TEXT      of the projects and steps (default: a new one, printed)
  --play A,B       instead: these steps, with the seed that a finding has printed
  --keep-going     go on after a finding, and report the first of each rule
  --shrink N       try up to N shorter lists of steps for each finding (default 4)
  --dist DIR       the build under test (default: this one)
  --prefix NAME    of the hosts; campaigns side by side need different ones, and subnets (default toversus)
  --subnet CIDR    default 10.206.0.0/24; containers get the next second octet
  --dir DIR        disks and logs (default: under ${tmpdir()})
  --json           the report as JSON

Needs root. Exit code: 0 no finding, 1 a finding, 2 it could not be run.`;

type Print = (text: string) => void;

function formatReport(report: DockerReport): string {
  const { seed, projects, steps, seconds, failures } = report;
  return [
    `seed ${seed}: ${steps} steps of ${projects} projects in ${Math.round(seconds)} s, ${failures.length} findings`,
    `${report.acknowledged} writes acknowledged, ${report.refused} commands refused`,
    `${report.failedOver} services failed over, ${report.waited} waited for their machine`,
    ...failures.map(formatFailure),
  ].join('\n');
}

/** Returns the exit code. Throws on a wrong option, and when the lab cannot be set up. */
export async function dockerMain(args: readonly string[], out: Print, err: Print): Promise<number> {
  const { values } = parseArgs({
    args: [...args],
    options: {
      steps: { type: 'string', default: '50' },
      seed: { type: 'string', default: String(Math.floor(Math.random() * 1e9)) },
      play: { type: 'string' },
      'keep-going': { type: 'boolean', default: false },
      shrink: { type: 'string', default: '4' },
      dist: { type: 'string' },
      prefix: { type: 'string', default: 'toversus' },
      subnet: { type: 'string', default: '10.206.0.0/24' },
      dir: { type: 'string' },
      json: { type: 'boolean', default: false },
      help: { type: 'boolean', default: false },
    },
  });
  if (values.help) {
    out(USAGE);
    return 0;
  }
  const { seed, play, prefix, subnet } = values;
  err(`  seed ${seed}`);
  const options = {
    seed,
    play,
    prefix,
    subnet,
    steps: number('steps', values.steps, 1, 10_000),
    shrinks: number('shrink', values.shrink, 0, 100),
    keepsGoing: values['keep-going'],
    dist: distDirectory(values.dist),
    dir: values.dir ?? join(tmpdir(), `task-org-campaign-${prefix}`),
    log: (message: string) => err(`  ${message}`),
  };
  const report = await interruptible((signal) => runAgainstDocker({ ...options, signal }));
  out(values.json ? JSON.stringify(report) : formatReport(report));
  return report.failures.length === 0 ? 0 : 1;
}
