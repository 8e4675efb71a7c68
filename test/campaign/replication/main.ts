import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { number, oneOf } from '../options.ts';
import { runReplication } from './campaign.ts';
import { formatReplication, replicationPassed } from './report.ts';
import { type Counts, countsOf, KINDS, TASKS } from './schedule.ts';

const DEFAULTS: Counts = { cuts: 100, partitions: 20, kills: 6 };
const DEFECTS = ['early-ack', 'no-replication'] as const;

const USAGE = `usage: npm run campaign -- replication [options]

  --cuts N         power cuts (default ${DEFAULTS.cuts})
  --partitions N   default ${DEFAULTS.partitions}
  --kills N        of the volume server or the agent (default ${DEFAULTS.kills})
  --once           instead of those defaults: one round of each kind
  --kinds A,B      only these of: ${KINDS.join(', ')}
  --tasks A,B      only these of: ${TASKS.join(', ')}
  --seed TEXT      of the schedule (default: a new one, printed)
  --defect NAME    must make the campaign fail: early-ack (flushes do not wait for replicas),
                   or no-replication (plain volumes; use it with --kinds primary)
  --prefix NAME    of the hosts; campaigns side by side need different ones, and subnets (default torepl)
  --subnet CIDR    default 10.78.0.0/24; containers get the next second octet
  --dir DIR        disks and logs (default: under ${tmpdir()})
  --keep           leave the hosts as they are at the end
  --json           the report as JSON

Needs root. Exit code: 0 passed, 1 failed, 2 it could not be run.`;

type Print = (text: string) => void;

/** Returns the exit code. Throws on a wrong option, and when the hosts cannot be made. */
export async function replicationMain(args: readonly string[], out: Print, err: Print): Promise<number> {
  const { values } = parseArgs({
    args: [...args],
    options: {
      cuts: { type: 'string' },
      partitions: { type: 'string' },
      kills: { type: 'string' },
      once: { type: 'boolean', default: false },
      kinds: { type: 'string', default: KINDS.join() },
      tasks: { type: 'string', default: TASKS.join() },
      seed: { type: 'string', default: String(Math.floor(Math.random() * 1e9)) },
      defect: { type: 'string' },
      prefix: { type: 'string', default: 'torepl' },
      subnet: { type: 'string', default: '10.78.0.0/24' },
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
  const kinds = [...new Set(values.kinds.split(','))].map((kind) => oneOf('kinds', kind, KINDS));
  const tasks = [...new Set(values.tasks.split(','))].map((task) => oneOf('tasks', task, TASKS));
  const defect = values.defect === undefined ? undefined : oneOf('defect', values.defect, DEFECTS);
  const defaults = values.once ? countsOf(kinds.map((kind) => ({ kind }))) : DEFAULTS;
  const count = (name: keyof Counts): number => number(name, values[name] ?? String(defaults[name]), 0, 10_000);
  const counts = { cuts: count('cuts'), partitions: count('partitions'), kills: count('kills') };
  // The hosts' programs inherit this environment.
  if (defect === 'early-ack') process.env.TASKORG_TEST_VOLUME_DEFECT = defect;
  err(`  seed ${seed}`);
  const report = await runReplication({
    ...{ seed, prefix, subnet, keep, kinds, tasks, ...counts },
    dir: values.dir ?? join(tmpdir(), `task-org-campaign-${prefix}`),
    isReplicated: defect !== 'no-replication',
    log: (message) => err(`  ${message}`),
  });
  out(values.json ? JSON.stringify(report) : formatReplication(report));
  return replicationPassed(report) ? 0 : 1;
}
