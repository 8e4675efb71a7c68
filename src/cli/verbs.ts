import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';

/**
 * A top-level command: its name, its line in `task-org help --all`, and a loader for the function that defines it.
 * Given the arguments after the verb, the loader may leave out subcommands that they do not need.
 */
export type Verb = readonly [
  name: string,
  summary: string,
  load: (args?: readonly string[]) => Promise<(program: Command) => void>,
];

const loadRestores = async () => (await import('#features/restores.ts')).featureRestores;
const loadVerify = () => import('#features/data/verify/cli.ts');
const loadMoves = async () => (await import('#features/applications/adopt/cli.ts')).moveCommands;
const loadUpAndDown = async () => (await import('./commands/up-down.ts')).loadUpAndDownCommands();
async function loadCompose(args?: readonly string[]) {
  const { loadComposeCommands } = await import('#features/applications/compose/cli.ts');
  return await loadComposeCommands(args, async () => {
    const { updateCommand } = await import('#features/applications/stack-updates/cli.ts');
    const { renameCommand } = await import('#features/applications/stack-rename/cli.ts');
    return (compose, projectName) => {
      updateCommand(compose, projectName);
      renameCommand(compose, projectName);
    };
  });
}

/** By help heading. Only the verb that was typed is loaded, so import nothing here statically. */
export const VERBS: Readonly<Record<string, readonly Verb[]>> = {
  Tasks: [
    ['up', 'start a Compose project (compose up)', loadUpAndDown],
    ['down', 'remove a Compose project; its data stays (compose down)', loadUpAndDown],
    ['adopt', 'move a Compose project from Docker into the cluster, with its data', loadMoves],
    ['eject', 'move a Compose project from the cluster to Docker, with its data', loadMoves],
    ['compose', 'manage a Compose project; compose update takes its newest images', loadCompose],
    [
      'git',
      'deploy the stacks of a git repository as it changes',
      async () => (await import('#features/applications/git/cli.ts')).gitCommands,
    ],
    ['run', 'run a container or a process as a task', async () => (await import('./commands/task/run.ts')).runCommand],
    [
      'apply',
      'create or update tasks from a file',
      async () => (await import('./commands/task/apply.ts')).applyCommand,
    ],
    [
      'publish',
      'submit a task without waiting for a master',
      async () => (await import('./commands/task/publish.ts')).publishCommand,
    ],
    ['ps', 'list tasks', async () => (await import('./commands/task/ps.ts')).psCommand],
    [
      'inspect',
      'show details of tasks as JSON',
      async () => (await import('./commands/task/inspect.ts')).inspectCommand,
    ],
    ['logs', 'show the output of a task', async () => (await import('./commands/task/logs.ts')).logsCommand],
    ['exec', 'run a command in a running task', async () => (await import('./commands/task/exec.ts')).execCommand],
    ['stop', 'stop tasks', async () => (await import('./commands/task/change.ts')).changeCommands],
    ['start', 'start stopped tasks', async () => (await import('./commands/task/change.ts')).changeCommands],
    ['restart', 'restart tasks', async () => (await import('./commands/task/change.ts')).changeCommands],
    [
      'scale',
      'set the number of replicas',
      async () => (await import('#features/applications/rolling-updates/cli.ts')).scaleCommand,
    ],
    [
      'history',
      'list the points that a stack can go back to',
      async () => (await import('#features/applications/stack-history/cli.ts')).historyCommand,
    ],
    [
      'rollback',
      'return a task to an earlier revision',
      async () => (await import('#features/applications/rolling-updates/cli.ts')).rollbackCommand,
    ],
    [
      'update',
      'change cores and memory of running tasks, but not their images',
      async () => (await import('#features/compute/jobs/cli.ts')).loadUpdateCommand(),
    ],
    ['rm', 'remove tasks', async () => (await import('./commands/task/change.ts')).changeCommands],
    [
      'migrate',
      'move tasks to another machine with their data',
      async () => (await import('./commands/task/migrate.ts')).migrateCommand,
    ],
    ['stats', 'show resource usage of tasks', async () => (await import('./commands/task/stats.ts')).statsCommand],
    [
      'top',
      'show live resource usage of machines and tasks',
      async () => (await import('./commands/task/stats.ts')).statsCommand,
    ],
    ['why', 'explain what happened to a task', async () => (await import('./commands/task/why.ts')).whyCommand],
    [
      'code',
      'compile and run programs in a sandbox',
      async () => (await import('#features/compute/code-runs/cli.ts')).codeCommands,
    ],
  ],
  Jobs: [
    [
      'job',
      'manage batch jobs',
      async () => (await import('#features/compute/job-files/cli.ts')).loadJobCommandsWithFiles(),
    ],
    [
      'scheduler',
      'show or change how jobs are scheduled',
      async () => (await import('#features/compute/jobs/cli.ts')).loadSchedulerCommands(),
    ],
    [
      'stress',
      'submit a repeatable load of jobs',
      async () => (await import('#features/compute/jobs/cli.ts')).loadStressCommand(),
    ],
  ],
  'Chains and strategies': [
    [
      'chain',
      'run a pipeline of HTTP handlers',
      async () => (await import('#features/compute/chains/cli.ts')).chainCommands,
    ],
    [
      'architecture',
      'manage the architectures that strategies deploy',
      async () => (await import('#features/compute/strategies/cli.ts')).loadArchitectureCommands(),
    ],
    [
      'strategy',
      'keep a service up with fallback architectures',
      async () => (await import('#features/compute/strategies/cli.ts')).loadStrategyCommands(),
    ],
  ],
  'Data and images': [
    [
      'restore',
      'get back a file, a folder, a task or a stack, also from off-site',
      async () => {
        const { restoreCommand } = await import('#features/data/restore-command/cli.ts');
        return (program) => restoreCommand(program, loadRestores);
      },
    ],
    [
      'backup',
      'manage backups and exports',
      async () => {
        const backupCommands = await (await import('#features/data/backup/cli.ts')).loadBackupCommands();
        const exportCommands = await (await import('#features/data/export/cli.ts')).loadExportCommands();
        const { verifyAlias } = await loadVerify();
        return (program) => {
          const backup = backupCommands(program);
          exportCommands(backup);
          verifyAlias(backup, 'backup');
        };
      },
    ],
    [
      'offsite',
      'manage off-site backups',
      async () => {
        const { offsiteCommands } = await import('#features/data/offsite/cli.ts');
        const { verifyAlias } = await loadVerify();
        return (program) => verifyAlias(offsiteCommands(program), 'snapshots');
      },
    ],
    [
      'volume',
      'manage volumes and their branches',
      async () => {
        const volumeCommands = await (await import('#features/data/backup/cli.ts')).loadVolumeCommands();
        const { importDockerCommand } = await import('#features/data/project-volumes/cli.ts');
        const { convertCommand, VOLUME_LIST_HOOK } = await import('#features/data/replication/cli.ts');
        const { liveFolderCommands } = await import('#features/data/live-folders/cli.ts');
        const { fileCommands } = await import('#features/data/backup-files/cli.ts');
        const { verifyAlias } = await loadVerify();
        const verifyCommand = (volume: Command): void => verifyAlias(volume, 'copies');
        const others = [fileCommands, importDockerCommand, convertCommand, verifyCommand, liveFolderCommands];
        return (program) => volumeCommands(program, VOLUME_LIST_HOOK, ...others);
      },
    ],
    [
      'checkpoint',
      'back up containers with their memory (CRIU)',
      async () => (await import('#features/data/backup/cli.ts')).loadCheckpointCommand(),
    ],
    [
      'try',
      'run a test stack on the backups of a stack, or check them',
      async () => (await import('#features/applications/test-stacks/cli.ts')).tryCommand,
    ],
    [
      'verify',
      'find damage in backups, replicated copies and snapshots',
      async () => (await loadVerify()).verifyCommand,
    ],
    [
      'image',
      'manage images on all machines',
      async () => (await import('#features/applications/images/cli.ts')).imageCommands,
    ],
  ],
  Cluster: [
    [
      'status',
      'show machines, tasks, data at risk, and what to do next',
      async () => (await import('./commands/status.ts')).statusCommand,
    ],
    [
      'ui',
      'open the web page, signed in',
      async () => (await import('#features/monitoring/web-page/cli.ts')).uiCommand,
    ],
    ['node', 'manage machines', async () => (await import('./commands/node/index.ts')).nodeCommands],
    [
      'cluster',
      'manage the cluster',
      async () => {
        const { clusterCommands } = await import('./commands/cluster/status.ts');
        const restoreCommand = await (await import('#features/data/export/cli.ts')).loadRestoreCommand();
        const openTarget = async (client: ApiClient, name: string) =>
          await (await import('#features/data/offsite/client.ts')).openTarget(client, name);
        return (program) => clusterCommands(program, (cluster) => restoreCommand(cluster, loadRestores, openTarget));
      },
    ],
    [
      'resolve',
      "look up a name in the cluster's DNS",
      async () => (await import('#features/network/dns/cli.ts')).resolveCommand,
    ],
    [
      'network',
      'manage networks between tasks',
      async () => (await import('#features/network/service-network/cli.ts')).networkCommands,
    ],
    [
      'domain',
      'manage domains and their certificates',
      async () => (await import('#features/network/https-domains/cli.ts')).domainCommands,
    ],
    [
      'address',
      'manage the floating address of all published ports and domains',
      async () => (await import('#features/network/https-domains/cli.ts')).addressCommands,
    ],
    [
      'token',
      'create a token that lets another machine join',
      async () => (await import('./commands/cluster/token.ts')).tokenCommand,
    ],
    ['events', 'show cluster events', async () => (await import('./commands/cluster/events.ts')).eventsCommand],
    [
      'operation',
      'list and cancel long operations',
      async () => (await import('#features/monitoring/long-operations/cli.ts')).operationCommands,
    ],
    [
      'df',
      "show what uses each machine's disk",
      async () => (await import('#features/data/disk-space/cli.ts')).dfCommand,
    ],
    [
      'what-if',
      'show what the loss of a machine would cost',
      async () => (await import('./commands/node/what-if.ts')).whatIfCommand,
    ],
    [
      'outdated',
      'check the registries for newer images, without pulling',
      async () => (await import('#features/applications/images/cli.ts')).outdatedCommand,
    ],
    [
      'config',
      "manage configs, or show this machine's settings",
      async () => (await import('./commands/config/show.ts')).configCommands,
    ],
    ['secret', 'manage secrets', async () => (await import('#features/applications/secrets/cli.ts')).secretCommands],
  ],
  'Access and monitoring': [
    [
      'allow',
      'let containers use paths and privileges of machines',
      async () => (await import('#features/applications/host-access/cli.ts')).allowCommands,
    ],
    [
      'context',
      'manage connections to remote clusters',
      async () => (await import('#features/cluster/api-access/cli.ts')).loadContextCommands(),
    ],
    [
      'user',
      'manage the users of the web page, and their devices',
      async () => (await import('#features/cluster/api-access/cli.ts')).loadUserCommands(),
    ],
    [
      'api-token',
      'manage tokens for the network API',
      async () => (await import('#features/cluster/api-access/cli.ts')).loadApiTokenCommands(),
    ],
    [
      'ca',
      "print the cluster's CA certificate",
      async () => (await import('#features/cluster/api-access/cli.ts')).loadCaCommand(),
    ],
    [
      'audit',
      'show who changed what over the network',
      async () => (await import('#features/cluster/api-access/cli.ts')).loadAuditCommand(),
    ],
    [
      'telemetry',
      'show resource usage over time',
      async () => (await import('#features/monitoring/telemetry/cli.ts')).telemetryCommand,
    ],
    [
      'webhook',
      'send alerts to other services',
      async () => (await import('#features/monitoring/alerts/cli.ts')).webhookCommands,
    ],
  ],
  Tools: [
    [
      'version',
      'show the versions of client and peer',
      async () => (await import('./commands/version.ts')).versionCommand,
    ],
    [
      'service',
      "run this machine's peer as a service",
      async () => (await import('./commands/service.ts')).serviceCommands,
    ],
    [
      'uninstall',
      'remove task-org from this machine; its data stays',
      async () => (await import('./commands/uninstall/index.ts')).uninstallCommand,
    ],
    [
      'doctor',
      'check this machine and suggest remedies',
      async () => (await import('./commands/doctor.ts')).doctorCommand,
    ],
    ['scenario', 'run failure scenarios', async () => (await import('./commands/scenario/run.ts')).scenarioCommands],
    [
      'completion',
      'print a shell completion script',
      async () => (await import('./commands/completion.ts')).completionCommand,
    ],
  ],
};

export async function defineAllVerbs(program: Command): Promise<void> {
  await defineVerbs(program, Object.values(VERBS).flat());
}

/** Verbs may share a loader, or the function that it returns. */
export async function defineVerbs(program: Command, verbs: readonly Verb[], args?: readonly string[]): Promise<void> {
  const loaders = new Set(verbs.map(([, , load]) => load));
  for (const define of new Set(await Promise.all([...loaders].map((load) => load(args))))) define(program);
}
