import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction } from '#terminal/command.ts';
import { confirm } from '#terminal/confirm.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { noteDeletedData } from '#terminal/trash-note.ts';
import { wholeSeconds } from '#terminal/time-options.ts';
import { flushFolders, flushOrWarn } from '#terminal/flush-folders.ts';
import { findProjectName } from '../loader/load-project.ts';
import type { StackRemoval } from '../service/lifecycle-schemas.ts';
import { isTestStack, loadOptions, projectName, stackRoute } from './project.ts';
import { listServices } from './replicas.ts';
import { waitForStack } from './wait.ts';

// The commands that stop, start, signal and remove deployed services.

interface StartFlags {
  readonly timeout?: number;
  readonly deps?: boolean;
  readonly wait?: boolean;
  readonly waitTimeout?: number;
}

export const withTimeout = (command: Command): Command =>
  command.option(
    '-t, --timeout <duration>',
    'kill after this time, instead of stop_grace_period',
    wholeSeconds(0, 600),
  );

export function stateCommands(compose: Command): void {
  const restart = withTimeout(compose.command('restart [service...]'))
    .description('restart services in dependency order, with edited binds; their containers keep files and logs')
    .option('--no-deps', 'do not restart the services that depend on them');
  clientAction(restart, (client, services: string[], flags: StartFlags) =>
    start(client, compose, 'restart', services, flags),
  );
  const stop = withTimeout(compose.command('stop [service...]')).description('stop services in dependency order');
  clientAction(stop, async (client, named: string[], { timeout }: { timeout?: number }) => {
    const services = await deployedInFile(client, compose, named);
    if (services === undefined) return note('no container to stop');
    const stack = await projectName(compose);
    // The volume of a stopped service may be read-only. What goes wrong here is reported after the stop.
    await flushFolders(client, { stack }).catch(() => {});
    for (const task of await change(client, stack, 'stop', { services, timeout })) print(task);
    await flushOrWarn(client, { stack });
  });
  const begin = compose
    .command('start [service...]')
    .description('start stopped services in dependency order, with edited binds')
    .option('--wait', 'return once they are healthy')
    .option('--wait-timeout <duration>', 'give up waiting after this time', wholeSeconds(0));
  clientAction(begin, (client, services: string[], flags: StartFlags) =>
    start(client, compose, 'start', services, flags),
  );
  const restore = compose
    .command('restore-files <volume> <id>')
    .description(
      'bring back the files of a relative bind that a delivery deleted or overwrote; up prints this command',
    );
  clientAction(restore, async (client, volume: string, id: string) =>
    (await import('./restore-files.ts')).restoreFiles(client, await projectName(compose), volume, id),
  );
  killCommand(compose);
  rmCommand(compose);
}

const inFile = async (client: ApiClient, compose: Command, named: readonly string[]) =>
  (await import('./other-file.ts')).servicesOfFile(client, await loadOptions(compose), named);

const deployedInFile = async (client: ApiClient, compose: Command, named: readonly string[]) =>
  (await import('./other-file.ts')).deployedAmong(
    client,
    await loadOptions(compose),
    await inFile(client, compose, named),
  );

async function change(client: ApiClient, stack: string, verb: string, body: object): Promise<string[]> {
  const {
    tasks,
    warnings = [],
    trash = [],
    isIncomplete,
  } = await client.json<StackRemoval>('POST', `${stackRoute(stack)}/${verb}`, body);
  printWarnings(warnings);
  if (isIncomplete) process.exitCode = 1;
  for (const entry of trash) noteDeletedData(entry);
  return tasks;
}

async function start(
  client: ApiClient,
  compose: Command,
  verb: 'start' | 'restart',
  named: readonly string[],
  { timeout, deps, wait = false, waitTimeout }: StartFlags,
): Promise<void> {
  const services = await inFile(client, compose, named);
  if (services === undefined)
    throw new TaskOrgError('not_found', 'no service of this file is deployed', {
      hint: 'task-org up -d creates and starts them',
    });
  const options = await loadOptions(compose);
  const name = findProjectName(options);
  const noDeps = deps === false || undefined;
  const { uploadEditedBinds, warnOfOtherEdits } = await import('./edited-binds.ts');
  const takesEdits = !(await isTestStack(client, name));
  if (takesEdits) await warnOfOtherEdits(client, options);
  const edits = takesEdits ? await uploadEditedBinds(client, options, verb, services, noDeps) : undefined;
  await flushOrWarn(client, { stack: name });
  const tasks = await change(client, name, verb, { services, timeout, noDeps, binds: edits?.binds });
  await waitForStack(client, name, tasks, { healthy: wait, timeoutMs: waitTimeout ? waitTimeout * 1000 : undefined });
  await edits?.report();
  for (const task of tasks) print(task);
}

function killCommand(compose: Command): void {
  const command = compose
    .command('kill [service...]')
    .description('kill running services and leave them stopped, or send them another signal')
    .option('-s, --signal <signal>', 'such as HUP', 'SIGKILL')
    .option('--remove-orphans', 'also kill the services that the file does not have or enable');
  type Flags = { signal: string; removeOrphans?: boolean };
  clientAction(command, async (client, named: string[], { signal, removeOrphans }: Flags) => {
    const services = removeOrphans ? named : await deployedInFile(client, compose, named);
    const isDeployed = services !== undefined && (await listServices(client, compose, services)).length > 0;
    const tasks = isDeployed ? await change(client, await projectName(compose), 'kill', { services, signal }) : [];
    for (const task of tasks) print(task);
    if (tasks.length === 0) note('no container to kill');
  });
}

function rmCommand(compose: Command): void {
  const command = compose
    .command('rm [service...]')
    .description("remove stopped services and their containers' files; named volumes and their backups stay")
    .option('-f, --force', 'do not ask')
    .option('-s, --stop', 'stop running ones first')
    .option('-v, --volumes', 'also delete anonymous volumes, which stay in the trash for 7 days');
  type Flags = { force?: boolean; stop?: boolean; volumes?: boolean };
  clientAction(command, async (client, names: string[], { force, stop, volumes }: Flags) => {
    const chosen = await deployedInFile(client, compose, names);
    const services = (chosen ? await listServices(client, compose, chosen) : [])
      .filter(({ state, slots }) => stop || state === 'stopped' || slots.every((slot) => hasExited(slot.state)))
      .map(({ service }) => service);
    if (services.length === 0) return note('no stopped containers');
    await confirm(`Remove ${services.join(', ')}?`, force, '--force');
    const tasks = await change(client, await projectName(compose), 'rm', { services, stop, volumes });
    for (const task of tasks) print(`${task} removed`);
  });
}

const hasExited = (state: string): boolean => state === 'finished' || state === 'failed';
