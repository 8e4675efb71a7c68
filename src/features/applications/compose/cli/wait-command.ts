import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction } from '#terminal/command.ts';
import { print } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import { findProjectName } from '../loader/load-project.ts';
import { fetchServices, loadOptions } from './project.ts';
import { type Replica, replicasOf } from './replicas.ts';

const WAIT_POLL_MS = 200;

/** A restart can begin and end between two polls. */
const exitCodeOf = ({ exitCode, lastExitCode }: Replica): number | null => exitCode ?? lastExitCode ?? null;

/** As in Docker, an exit counts even if the restart policy starts the container again. A replica that moves has not ended. */
function hasEnded(replica: Replica, first: Replica | undefined): boolean {
  const { state, restarts } = replica;
  if (['finished', 'failed', 'stopped'].includes(state)) return true;
  return exitCodeOf(replica) !== null && (state === 'backoff' || restarts > (first?.restarts ?? restarts));
}

export function waitCommand(compose: Command): void {
  const command = compose
    .command('wait <service...>')
    .description('wait until services have ended, and exit with the code of the last')
    .option('--down-project', 'then remove the project, as down does');
  clientAction(command, async (client, names: string[], flags: { downProject?: boolean }) => {
    const options = await loadOptions(compose);
    const ended = new Map<string, number | null>();
    let before: readonly Replica[] | undefined;
    for (const poll = new Poll(WAIT_POLL_MS); ; await poll.pause()) {
      const replicas = replicasOf(await fetchServices(client, findProjectName(options), names));
      before ??= replicas;
      for (const replica of replicas) {
        const { name } = replica;
        const exitCode = exitCodeOf(replica);
        const first = before.find((one) => one.name === name);
        if (ended.has(name) || !hasEnded(replica, first)) continue;
        ended.set(name, exitCode);
        if (exitCode !== null) print(`container "${name}" exited with status code ${exitCode}`);
      }
      if (replicas.every(({ name }) => ended.has(name))) break;
    }
    if (flags.downProject) await (await import('./down.ts')).down(client, options, {});
    const [name, exitCode] = [...ended].at(-1) ?? [names.join(', '), null];
    if (exitCode === null)
      throw new TaskOrgError('not_found', `${name} is not running, and has no exit code`, {
        hint: 'task-org compose ps -a shows its state',
      });
    process.exitCode = exitCode;
  });
}
