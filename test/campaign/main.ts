import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { DISK_LAYOUTS, FILE_SYSTEMS } from '#test/fixtures/lab-disks.ts';
import { backupsMain } from './backups/main.ts';
import { runCampaign } from './campaign.ts';
import { commandsMain } from './commands/main.ts';
import { damageMain } from './damage/main.ts';
import { dockerMain } from './docker/main.ts';
import { playRows, ROWS } from './few-machines.ts';
import { loadMain } from './load.ts';
import { number, oneOf } from './options.ts';
import { runPowerCuts } from './power-cuts/campaign.ts';
import { formatPowerCuts, powerCutsPassed } from './power-cuts/report.ts';
import { replicationMain } from './replication/main.ts';
import { campaignPassed, formatCampaign } from './report.ts';
import { yearMain } from './year/main.ts';

const DEFAULTS = { hosts: '5', kills: '300', partitions: '60', freezes: '20' };

export const CAMPAIGN_USAGE = `usage: npm run campaign -- [options]

  replication        instead: faults under replicated volumes; see 'replication --help'
  damage             instead: damage to one copy of a replicated volume; see 'damage --help'
  backups            instead: the backup after a power cut must equal the volume; see 'backups --help'
  commands           instead: random sequences of a user's commands must lose no write; see 'commands --help'
  year               instead: an owner's commands and faults together, and whether status is right; see 'year --help'
  docker             instead: an owner's steps under Docker Compose and task-org, compared; see 'docker --help'
  load               instead: saturated CPUs and a lossy network must disturb nothing; see 'load --help'
  --kills N          of agent, boot, both, engine, host, leader in turn (default ${DEFAULTS.kills})
  --partitions N     cut, half, ring, one-way, flapping in turn (default ${DEFAULTS.partitions})
  --freezes N        hosts frozen and thawed (default ${DEFAULTS.freezes})
  --hosts N          default ${DEFAULTS.hosts}
  --seed TEXT        of the schedule (default: a new one, printed)
  --no-enforcement   leases are not enforced: shows that the witness sees the overlaps that follow
  --few-machines     instead: every row of the table for two machines, with and without a witness
  --power-cuts N     instead: N power cuts of three hosts with PostgreSQL, SQLite and files under writes
  --fs NAME          of the disks, with --power-cuts: ext4 (default), xfs or btrfs
  --layout one|two   with --power-cuts: file systems for Docker's directory and the peer's (default two)
  --prefix NAME      of the hosts; campaigns side by side need different ones, and subnets (default tocamp)
  --subnet CIDR      default 10.70.0.0/24; containers get the next second octet
  --dir DIR          disks, logs and ticks (default: under ${tmpdir()})
  --keep             leave hosts, logs and ticks as they are at the end
  --json             the report as JSON

Needs root. Exit code: 0 nothing lost or doubled (--no-enforcement: overlaps seen), 1 otherwise, 2 it could not be run.`;

export interface CampaignIo {
  readonly out?: (text: string) => void;
  readonly err?: (text: string) => void;
}

/** The campaign command. Returns the exit code; never throws. */
export async function campaignMain(argv: readonly string[], io: CampaignIo = {}): Promise<number> {
  const out = io.out ?? ((text) => process.stdout.write(`${text}\n`));
  const err = io.err ?? ((text) => process.stderr.write(`${text}\n`));
  try {
    if (argv[0] === 'replication') return await replicationMain(argv.slice(1), out, err);
    if (argv[0] === 'damage') return await damageMain(argv.slice(1), out, err);
    if (argv[0] === 'backups') return await backupsMain(argv.slice(1), out, err);
    if (argv[0] === 'commands') return await commandsMain(argv.slice(1), out, err);
    if (argv[0] === 'year') return await yearMain(argv.slice(1), out, err);
    if (argv[0] === 'docker') return await dockerMain(argv.slice(1), out, err);
    if (argv[0] === 'load') return await loadMain(argv.slice(1), out, err);
    const { values } = parseArgs({
      args: [...argv],
      options: {
        hosts: { type: 'string', default: DEFAULTS.hosts },
        kills: { type: 'string', default: DEFAULTS.kills },
        partitions: { type: 'string', default: DEFAULTS.partitions },
        freezes: { type: 'string', default: DEFAULTS.freezes },
        seed: { type: 'string' },
        'no-enforcement': { type: 'boolean', default: false },
        'few-machines': { type: 'boolean', default: false },
        'power-cuts': { type: 'string' },
        fs: { type: 'string' },
        layout: { type: 'string' },
        prefix: { type: 'string', default: 'tocamp' },
        subnet: { type: 'string', default: '10.70.0.0/24' },
        dir: { type: 'string' },
        keep: { type: 'boolean', default: false },
        json: { type: 'boolean', default: false },
        help: { type: 'boolean', default: false },
      },
    });
    if (values.help) {
      out(CAMPAIGN_USAGE);
      return 0;
    }
    const { prefix, subnet } = values;
    const dir = values.dir ?? join(tmpdir(), `task-org-campaign-${prefix}`);
    const log = (message: string): void => err(`  ${message}`);
    if (values['power-cuts'] === undefined && (values.fs ?? values.layout) !== undefined)
      throw new Error('--fs and --layout need --power-cuts');
    if (values['few-machines']) {
      const results = await playRows(ROWS, { dir, prefix, subnet, log });
      const wrong = results.filter((result) => result.wrong.length > 0).length;
      out(
        values.json ? JSON.stringify(results) : `${results.length - wrong} of ${results.length} rows as the table says`,
      );
      return wrong === 0 ? 0 : 1;
    }
    const seed = values.seed ?? String(Math.floor(Math.random() * 1e9));
    err(`  seed ${seed}`);
    if (values['power-cuts'] !== undefined) {
      const cuts = number('power-cuts', values['power-cuts'], 1, 1_000);
      const disks = {
        fileSystem: oneOf('fs', values.fs ?? 'ext4', FILE_SYSTEMS),
        layout: oneOf('layout', values.layout ?? 'two', DISK_LAYOUTS),
      };
      const report = await runPowerCuts({ cuts, seed, disks, dir, keep: values.keep, prefix, subnet, log });
      out(values.json ? JSON.stringify(report) : formatPowerCuts(report));
      return powerCutsPassed(report) ? 0 : 1;
    }
    const report = await runCampaign({
      hosts: number('hosts', values.hosts, 3, 20),
      kills: number('kills', values.kills, 0, 100_000),
      partitions: number('partitions', values.partitions, 0, 100_000),
      freezes: number('freezes', values.freezes, 0, 100_000),
      seed,
      dir,
      keep: values.keep,
      enforced: !values['no-enforcement'],
      prefix,
      subnet,
      log,
    });
    out(values.json ? JSON.stringify(report) : formatCampaign(report));
    return campaignPassed(report) ? 0 : 1;
  } catch (error) {
    err(`campaign: ${error instanceof Error ? error.message : String(error)}`);
    return 2;
  }
}
