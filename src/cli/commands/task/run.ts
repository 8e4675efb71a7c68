import type { Command } from 'commander';
import type { SubmitView } from '#services/api/schemas.ts';
import { clientAction, collect, examples, pairs } from '#terminal/command.ts';
import { resolveEnvironment } from '#terminal/environment.ts';
import { fetchHistoryLoss, warnAndAsk, YES_TO_LOSS } from '#terminal/history-loss.ts';
import { note, print } from '#terminal/output.ts';
import {
  addReplicationOptions,
  type ReplicationOptions,
  replicationDocument,
} from '#features/data/replication/client.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { addContainerOptions, containerDocument } from './container-options.ts';
import { addHealthOptions, type HealthOptions, healthDocument } from './health-options.ts';
import { addNetworkOptions, type NetworkOptions, networkDocument } from './network-options.ts';
import { noteImageVolumes } from './volume-notes.ts';
import { waitForTask } from './wait.ts';

interface RunOptions extends NetworkOptions, HealthOptions, ReplicationOptions {
  name?: string;
  runtime?: string;
  env: string[];
  envFile?: string[];
  rm?: boolean;
  volume: string[];
  cpus?: string;
  memory?: string;
  workdir?: string;
  user?: string;
  restart?: string;
  replicas?: string;
  constraint: string[];
  label: string[];
  job?: string;
  stopSignal?: string;
  stopTimeout?: string;
  backup?: string;
  replication?: string;
  onPartition?: string;
  onNodeLoss?: string;
  priority?: string;
  gpus?: string;
  device: string[];
  entrypoint?: string;
  id?: string;
  wait?: boolean;
  waitTimeout: number;
  yes?: boolean;
}

/** Short names for tasks the user did not name. */
function generatedName(what: string): string {
  const base =
    (what.split('/').at(-1) ?? 'task')
      .replace(/[:@].*$/, '')
      .replace(/[^a-zA-Z0-9_.-]/g, '-')
      .replace(/^[^a-zA-Z0-9]+/, '') || 'task';
  return `${base.slice(0, 40)}-${Math.floor(Math.random() * 0xffffff)
    .toString(16)
    .padStart(6, '0')}`;
}

/** A number where it is one; else as written, so that the error names what the user wrote. */
const number = (text: string | undefined): number | string | undefined =>
  text !== undefined && /^-?\d+(\.\d+)?$/.test(text) ? Number(text) : text;

/** Docker's option names to the fields of a task document. */
export function documentOf(words: readonly string[], o: RunOptions): Record<string, unknown> {
  const process = o.runtime === 'process';
  const [first, ...rest] = words;
  const restart = /^(always|on-failure|no|unless-stopped)(?::(\d+))?$/.exec(o.restart ?? '');
  const document: Record<string, unknown> = {
    name: o.name ?? generatedName(first ?? 'task'),
    runtime: o.runtime,
    ...(process
      ? { command: words }
      : { image: first, args: rest, command: o.entrypoint === undefined ? undefined : [o.entrypoint] }),
    env: Object.entries(resolveEnvironment(o)).map(([name, value]) => `${name}=${value}`),
    autoRemove: o.rm,
    ...networkDocument(o),
    ...containerDocument(o),
    devices: o.device,
    constraints: o.constraint,
    job: o.job,
    labels: pairs('--label', o.label),
    cpus: number(o.cpus),
    memory: o.memory,
    workdir: o.workdir,
    user: o.user,
    gpus: number(o.gpus),
    replicas: number(o.replicas),
    restart:
      o.restart === undefined
        ? undefined
        : restart
          ? {
              policy: restart[1] === 'unless-stopped' ? 'always' : restart[1],
              ...(restart[2] === undefined ? {} : { maxAttempts: Number(restart[2]) }),
            }
          : { policy: o.restart },
    stopSignal: o.stopSignal,
    stopGrace:
      o.stopTimeout === undefined ? undefined : /^\d+$/.test(o.stopTimeout) ? `${o.stopTimeout}s` : o.stopTimeout,
    healthCheck: healthDocument(o),
    backup: o.backup,
    replication: replicationDocument(o.replication, o),
    onPartition: o.onPartition,
    onNodeLoss: o.onNodeLoss,
    priority: number(o.priority),
  };
  return prune(document);
}

/** Leaves out what was not given, so that defaults stand and error paths name only what the user wrote. */
function prune(value: Record<string, unknown>): Record<string, unknown> {
  const out: Record<string, unknown> = {};
  for (const [key, v] of Object.entries(value)) {
    if (v === undefined || (Array.isArray(v) && v.length === 0)) continue;
    if (v !== null && typeof v === 'object' && !Array.isArray(v)) {
      const inner = prune(v as Record<string, unknown>);
      if (Object.keys(inner).length > 0) out[key] = inner;
    } else out[key] = v;
  }
  return out;
}

export function runCommand(program: Command): void {
  const command = program
    .command('run')
    .description('run a task: a container, or with --runtime process a command of the machine')
    .argument('<words...>', 'IMAGE [CMD...], or with --runtime process the command after --')
    .passThroughOptions()
    .option('--name <name>', 'name of the task')
    .option('--runtime <runtime>', 'docker or process')
    .option('-e, --env <NAME[=VALUE]>', 'environment variable; NAME alone passes on your own value', collect, [])
    .option('--env-file <file>', 'read environment variables from a file', collect, [])
    .option(
      '-p, --publish <[[ip:]host:]port[/udp]>',
      'publish a port or a range; published=8080,target=80 answers on every machine',
      collect,
      [],
    )
    .option('-v, --volume <name:/path[:ro]>', 'named volume, or an absolute path of the machine', collect, [])
    .option('--cpus <n>', 'cores; a whole number pins them')
    .option('-m, --memory <size>', 'memory, e.g. 64m')
    .option('-w, --workdir <dir>', 'working directory')
    .option('-u, --user <user>', 'user')
    .option('--entrypoint <command>', "override the image's entrypoint")
    .option('--restart <policy>', 'always, unless-stopped, on-failure[:n] or no')
    .option('--rm', 'remove the task when it exits or is stopped')
    .option('--replicas <n>', 'number of replicas')
    .option('--constraint <expr>', 'e.g. node.labels.zone==lab', collect, [])
    .option('-l, --label <k=v>', 'label of the task', collect, [])
    .option('--job <name>', 'group of tasks that it belongs to')
    .option('--stop-signal <signal>', 'signal that asks it to stop')
    .option('--stop-timeout <duration>', 'time to stop before it is killed')
    .option('--backup <interval|off>', 'back up to other machines, e.g. every 5s (default with volumes: every 10s)')
    .option('--replication <sync|none>', 'none: a failover goes on from the last backup, without later writes')
    .option('--on-partition <stop|keep>', 'stop: never runs twice; keep: may run on both sides of a partition')
    .option('--on-node-loss <reschedule|wait>', 'when its machine dies: run elsewhere, or wait for it')
    .option('--priority <n>', 'higher priorities are scheduled first, and evict lower ones')
    .option('--gpus <n|all>', 'GPUs wanted')
    .option('--device <path|class>', 'device it needs, e.g. /dev/ttyUSB0 or serial', collect, [])
    .option('--id <id>', 'idempotency key: submitting it twice creates one task')
    .option('--wait', 'return when it has run for a second, or ended')
    .option('--wait-timeout <duration>', 'timeout for --wait', wholeSeconds(1), 60)
    .option('-y, --yes', YES_TO_LOSS)
    .option('-d, --detach', 'accepted for compatibility; tasks always run detached');
  addReplicationOptions(command);
  addNetworkOptions(command);
  addHealthOptions(command);
  addContainerOptions(command);
  command.addHelpText(
    'after',
    examples(
      'task-org run --name web -p 8080:80 nginx:1',
      'task-org run --name db -v data:/data --backup 5s redis:7',
      'task-org run --name orders -v data:/data redis:7 --appendonly yes --appendfsync always',
      'task-org run --runtime process --name ticker -- sh -c "while :; do date; sleep 1; done"',
    ),
  );
  clientAction(command, async (client, words: string[], options: RunOptions) => {
    const document = documentOf(words, options);
    // A named task continues from the backups that an earlier task of that name has left.
    const losses = (options.name === undefined ? undefined : await fetchHistoryLoss(client, document)) ?? [];
    await warnAndAsk(losses, 'Run it, and give up that history?', options.yes);
    const submitted = await client.json<SubmitView>(
      'POST',
      `/v1/tasks${options.id === undefined ? '' : `?id=${encodeURIComponent(options.id)}`}`,
      document,
    );
    print(submitted.id);
    for (const warning of submitted.warnings ?? [])
      if (losses.length === 0 || !submitted.endsHistory?.includes(warning)) note(`warning: ${warning}`);
    if (options.wait) noteImageVolumes(await waitForTask(client, submitted.id, options.waitTimeout * 1000));
  });
}
