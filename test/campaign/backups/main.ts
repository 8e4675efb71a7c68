import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { number, oneOf } from '../options.ts';
import { runBackupCuts } from './campaign.ts';

const DEFAULT_ROUNDS = '50';
const DEFECTS = ['forgets-writes'] as const;

const USAGE = `usage: npm run campaign -- backups [options]

  --rounds N       default ${DEFAULT_ROUNDS}
  --seed TEXT      of the writes and the times of the cuts (default: a new one, printed)
  --defect NAME    must make the campaign fail: forgets-writes (a backup trusts file times after a crash)
  --prefix NAME    of the hosts; campaigns side by side need different ones, and subnets (default tobackups)
  --subnet CIDR    default 10.92.0.0/24
  --dir DIR        disks and logs (default: under ${tmpdir()})
  --keep           leave the hosts as they are at the end
  --json           the report as JSON

Needs root, Docker and Python 3. Exit code: 0 passed, 1 failed, 2 it could not be run.`;

type Print = (text: string) => void;

/** Returns the exit code. Throws on a wrong option, and when the hosts cannot be made. */
export async function backupsMain(args: readonly string[], out: Print, err: Print): Promise<number> {
  const { values } = parseArgs({
    args: [...args],
    options: {
      rounds: { type: 'string', default: DEFAULT_ROUNDS },
      seed: { type: 'string', default: String(Math.floor(Math.random() * 1e9)) },
      defect: { type: 'string' },
      prefix: { type: 'string', default: 'tobackups' },
      subnet: { type: 'string', default: '10.92.0.0/24' },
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
  // The hosts' programs inherit this environment.
  if (values.defect !== undefined) process.env.TASKORG_TEST_VOLUME_DEFECT = oneOf('defect', values.defect, DEFECTS);
  err(`  seed ${seed}`);
  const report = await runBackupCuts({
    ...{ seed, prefix, subnet, keep, rounds: number('rounds', values.rounds, 1, 10_000) },
    dir: values.dir ?? join(tmpdir(), `task-org-campaign-${prefix}`),
    log: (message) => err(`  ${message}`),
  });
  const total = (field: 'changed' | 'hidden'): number => report.rounds.reduce((sum, round) => sum + round[field], 0);
  const summary = [
    `${report.rounds.length} backups equalled the volume, after ${report.cuts} power cuts`,
    `${total('changed')} files had changed, ${total('hidden')} of them under their old times`,
    report.failure === undefined ? 'passed' : `FAILED: ${report.failure}`,
  ];
  out(values.json ? JSON.stringify(report) : summary.join('\n'));
  return report.failure === undefined ? 0 : 1;
}
