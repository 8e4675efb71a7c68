import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { number, oneOf } from '../options.ts';
import { runDamage } from './campaign.ts';
import { damagePassed, formatDamage } from './report.ts';
import { RESTORE_ROUNDS, runRestores } from './restores.ts';
import { COPIES, DAMAGES, DIMENSIONS, DIRECTORY, FAULTS, type Filter, POWER, REGIONS } from './schedule.ts';

const DEFAULT_ROUNDS = 100;
const DEFECTS = ['no-checks'] as const;
const VALUES = { damage: DAMAGES, region: REGIONS, copy: COPIES, power: POWER, fault: FAULTS };

const USAGE = `usage: npm run campaign -- damage [options]

  --restores       instead: damage a plain volume or both copies, restore, and compare in the container; needs Docker
  --rounds N       default ${DEFAULT_ROUNDS}, or ${RESTORE_ROUNDS} with --restores
  --from N         leave out the rounds before this one
  --only K=V,K=V   only such rounds; a key that is repeated allows each of its values
${Object.entries(VALUES)
  .map(([name, values]) => `                     ${name}: ${values.join(', ')}`)
  .join('\n')}
                     file: the name of a file of a copy, or ${DIRECTORY}
  --seed TEXT      of the schedule (default: a new one, printed)
  --defect NAME    must make the campaign fail: no-checks (copies and reads are not checked)
  --prefix NAME    of the hosts; campaigns side by side need different ones, and subnets (default todamage)
  --subnet CIDR    default 10.86.0.0/24
  --dir DIR        disks and logs (default: under ${tmpdir()})
  --keep           leave the hosts as they are at the end
  --json           the report as JSON

Needs root and a C compiler. Exit code: 0 passed, 1 failed, 2 it could not be run.`;

type Print = (text: string) => void;

function filterOf(text: string | undefined): Filter {
  const filter: Filter = {};
  for (const [key = '', value = ''] of text?.split(',').map((pair) => pair.split('=')) ?? []) {
    const name = oneOf('only', key, DIMENSIONS);
    filter[name] = [
      ...(filter[name] ?? []),
      name === 'file' ? value : oneOf<string>(`only ${name}`, value, VALUES[name]),
    ];
  }
  return filter;
}

/** Returns the exit code. Throws on a wrong option, and when the hosts cannot be made. */
export async function damageMain(args: readonly string[], out: Print, err: Print): Promise<number> {
  const { values } = parseArgs({
    args: [...args],
    options: {
      restores: { type: 'boolean', default: false },
      rounds: { type: 'string' },
      from: { type: 'string', default: '1' },
      only: { type: 'string' },
      seed: { type: 'string', default: String(Math.floor(Math.random() * 1e9)) },
      defect: { type: 'string' },
      prefix: { type: 'string', default: 'todamage' },
      subnet: { type: 'string', default: '10.86.0.0/24' },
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
  const rounds = number(
    'rounds',
    values.rounds ?? String(values.restores ? RESTORE_ROUNDS : DEFAULT_ROUNDS),
    1,
    10_000,
  );
  const [from, only] = [number('from', values.from, 1, rounds), filterOf(values.only)];
  if (values.restores && (values.only ?? values.defect) !== undefined)
    throw new Error('--restores takes neither --only nor --defect');
  // The hosts' programs inherit this environment.
  if (values.defect !== undefined) process.env.TASKORG_TEST_VOLUME_DEFECT = oneOf('defect', values.defect, DEFECTS);
  err(`  seed ${seed}`);
  const options = {
    ...{ seed, prefix, subnet, keep, rounds, from, only },
    dir: values.dir ?? join(tmpdir(), `task-org-campaign-${prefix}`),
    log: (message: string) => err(`  ${message}`),
  };
  if (values.restores) {
    const restored = await runRestores(options);
    const outcome = restored.failure === undefined ? 'passed' : `FAILED: ${restored.failure}`;
    out(values.json ? JSON.stringify(restored) : `${restored.rounds.length} restores left the good bytes\n${outcome}`);
    return restored.failure === undefined ? 0 : 1;
  }
  const report = await runDamage(options);
  const given = (['only', 'defect'] as const).flatMap((name) => (values[name] ? [`--${name}`, values[name]] : []));
  // After a failure, that round and the one before it, in which its snapshot may have been taken.
  const failed = from + report.rounds.length;
  const [first, last] = report.failure === undefined ? [from, rounds] : [Math.max(from, failed - 1), failed];
  const replay = ['npm run campaign -- damage --seed', seed, '--from', first, '--rounds', last, ...given].join(' ');
  out(values.json ? JSON.stringify(report) : formatDamage(report, replay));
  return damagePassed(report) ? 0 : 1;
}
