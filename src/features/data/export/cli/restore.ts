import { type Command, Option } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ClusterView } from '#services/api/schemas.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import { bytes, note, print, printWarnings } from '#terminal/output.ts';
import { showProgress } from '#terminal/progress.ts';
import type { FeatureRestores } from '#features/restore-hooks.ts';
import type { Restored } from '../restore-export.ts';
import type { Wait } from '../restore-status.ts';
import { throughElections } from '../restore-retry.ts';
import type { OpenTarget, Source } from '../source.ts';
import { addSourceOptions, type SourceFlags } from './source-options.ts';

interface Options extends SourceFlags {
  readonly from: string;
  readonly only?: readonly string[];
  readonly stack?: string;
  readonly skipImage?: readonly string[];
  readonly stagingDir?: string;
  readonly rehearse?: boolean;
  readonly takeOver?: boolean;
  readonly format: string;
}

/** `cluster restore`: rebuilds a lost cluster's tasks and data on new machines. */
export function restoreCommand(
  cluster: Command,
  loadRestores: () => Promise<FeatureRestores>,
  openTarget: OpenTarget,
): void {
  const command = cluster
    .command('restore')
    .description('restore tasks, data, settings and images from an export or an off-site target')
    .requiredOption('--from <source>', "a directory, a URL, or the name of one of this cluster's off-site targets")
    .option('--only <task...>', 'these tasks alone, with their secrets and networks, and no settings')
    .option('--stack <name>', 'this Compose project alone, likewise')
    .option('--rehearse', 'isolate the tasks, and leave out addresses, the DNS hook, schedules and certificate orders')
    .addOption(new Option('--take-over', 'end that, even if the original cluster answers').conflicts('rehearse'))
    .option('--skip-image <image...>', 'leave these images out; machines pull them from their registry')
    .option('--staging-dir <dir>', 'where downloads wait until all is checked (default: ~/.cache/task-org)');
  addSourceOptions(command).addOption(formatOption('table (plain text), or json (one task a line)'));
  command.addHelpText(
    'after',
    examples(
      'task-org cluster restore --from /mnt/usb/cluster --key-file cluster.key',
      'task-org cluster restore --from s3://backups/home --endpoint https://s3.example.com --key-file cluster.key',
      'task-org cluster restore --from /mnt/usb/cluster --key-file cluster.key --only db web',
      'task-org cluster restore --from /mnt/usb/cluster --key-file - --stack shop --at 2026-05-31',
    ),
  );
  clientAction(command, async (client, options: Options) => {
    const { openSource } = await import('../source.ts');
    const source = await openSource(client, options.from, options, openTarget, true);
    await restore(client, source, options, loadRestores).finally(source.close);
  });
}

async function restore(
  client: ApiClient,
  source: Source,
  options: Options,
  loadRestores: () => Promise<FeatureRestores>,
): Promise<void> {
  const { only = [], stack, skipImage: skipImages, stagingDir, format } = options;
  const { restoreExport } = await import('../restore-export.ts');
  const { clusterId, lacks = [] } = source.manifest;
  const time = new Date(source.at).toISOString();
  if (format !== 'json') note(`snapshot ${time} of cluster ${clusterId}, from ${source.label}`);
  printWarnings(source.warnings);
  const features = await loadRestores();
  const progress = showProgress(format === 'json');
  const mode = options.rehearse ? 'rehearse' : options.takeOver ? 'take-over' : undefined;
  const wanted = { only, stack, skipImages, stagingDir, mode } as const;
  const attempt = () => restoreExport(client, source, wanted, progress, features);
  const done = await throughElections(attempt, progress.step).finally(progress.end);
  printTasks(done, format);
  printWarnings(lacks.map((what) => `incomplete in this snapshot: ${what}`));
  printWarnings(done.guard.warnings);
  await printWaiting(client, source, done);
  throwProblems(done, time);
  const isWhole = !done.guard.isOn && only.length === 0 && stack === undefined;
  const offsiteNotes = isWhole ? await retryOffsite(client) : [];
  if (format === 'json') return;
  note(`as of ${time}; task-org ps shows how they start`);
  for (const text of offsiteNotes) note(text);
  if (isWhole) await noteWhatIsLeft(client);
}

/** A target that was adopted before the restore has refused the empty cluster. Returns what to say of the targets with problems. */
async function retryOffsite(client: ApiClient): Promise<string[]> {
  const { offsiteProblems = [] } = await client.get<ClusterView>('/v1/cluster');
  const notes = offsiteProblems.map(({ target, kind, cause, remedy }) => {
    const asItIs = `${cause}; ${remedy}`;
    if (kind !== 'failing') return asItIs;
    return client.json('POST', `/v1/offsite/${encodeURIComponent(target)}/backup`).then(
      () => `the backup to the off-site target ${target} is tried again; task-org offsite ls shows the result`,
      () => asItIs,
    );
  });
  return await Promise.all(notes);
}

async function noteWhatIsLeft(client: ApiClient): Promise<void> {
  const { items } = await client.get<{ items: unknown[] }>('/v1/webhooks');
  if (items.length === 0) note('The snapshot has no webhook, so no alerts are sent: task-org webhook add');
  note('If a machine was stolen, replace the keys after adding the off-site targets: task-org cluster rotate-keys');
}

function printTasks(done: Restored, format: string): void {
  for (const task of done.tasks) {
    const { name, state, sizeBytes } = task;
    if (format === 'json') print(JSON.stringify(task));
    else if (state === 'there') print(`${name}: restored before, left as it is`);
    else if (state !== 'failed')
      print(
        `${name}: ${state === 'running' ? 'started' : done.guard.isOn ? 'stopped' : 'stopped, as it was'}${sizeBytes > 0 ? `, ${bytes(sizeBytes)}` : ''}`,
      );
  }
}

async function printWaiting(client: ApiClient, { manifest }: Source, done: Restored): Promise<void> {
  const { whyWaiting } = await import('../restore-status.ts');
  const restored = new Set(done.tasks.filter(({ state }) => state !== 'failed').map(({ name }) => name));
  const tasks = manifest.tasks.filter(({ name }) => restored.has(name));
  // A machine checks the address only after it has restored the data, which may take longer than this waits.
  for (const { name, document } of tasks)
    if (document.address !== undefined && !done.guard.isOn)
      printWarnings([
        `${name} keeps the address ${document.address}: its machine must be in that subnet, and no other may use it`,
      ]);
  // The restore is done, so it does not fail if the cluster cannot say this.
  const waiting = await whyWaiting(client, [...restored]).catch(() => new Map<string, Wait>());
  printWarnings([...waiting].map(([name, { reason }]) => `${name} does not run yet: ${reason}`));
  if (waiting.values().some(({ isBlocked }) => isBlocked)) process.exitCode = 1;
  if (waiting.size > 0)
    note(
      'task-org why TASK says more. Give a machine what a task asks for, or change the task with apply or compose up.',
    );
}

function throwProblems(done: Restored, time: string): void {
  const failed = done.tasks.filter(({ state }) => state === 'failed');
  const problems = [
    ...failed.map(({ name, error }) => ({ path: name, message: error })),
    ...done.problems.map((message) => ({ path: 'restore', message })),
  ];
  if (problems.length > 0)
    throw new TaskOrgError('refused', `not everything was restored as of ${time}`, {
      details: problems,
      hint: 'fix it, then the same command again: it resumes',
    });
}
