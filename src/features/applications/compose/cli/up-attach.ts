import type { ApiClient } from '#client/api-client.ts';
import { note, print, printError, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import type { Project } from '../loader/load-project.ts';
import type { StackChange } from '../schemas.ts';
import { isAwaitedJob } from '../translate/service.ts';
import { showLogs } from './logs.ts';
import { fetchAllServices, stackRoute } from './project.ts';
import { type Replica, replicasOf } from './replicas.ts';
import { whileNoMaster } from './retry.ts';
import type { UpFlags } from './up-flags.ts';
import { stopsOnExit } from './up-overrides.ts';

const POLL_MS = 100;
/** For a service that was stopped, whose own exit code is not recorded: that of SIGTERM. */
const STOPPED_EXIT_CODE = 143;

const hasExited = ({ state, exitCode }: Replica): boolean =>
  exitCode !== null && ['finished', 'failed', 'backoff'].includes(state);

interface Attachment {
  /** The services that were named; empty for all. */
  readonly named: readonly string[];
  readonly flags: UpFlags;
  /** Resolves when the services have started or exited. */
  readonly untilStarted: () => Promise<void>;
}

/** As in Docker: shows the logs until all services have exited, and Ctrl-C stops them. */
export async function attach(client: ApiClient, project: Project, { named, flags, untilStarted }: Attachment) {
  const { name, services } = project;
  const chosen = named.length > 0 ? named : [...services.keys()];
  const attached = chosen.filter((service) => services.get(service)?.attach !== false);
  const logs = async (): Promise<void> => {
    if (attached.length > 0)
      await showLogs(client, name, attached, { ...flags, follow: true, tail: 100, lastRun: true });
  };
  const replicas = async (): Promise<Replica[]> =>
    replicasOf(await fetchAllServices(client, name)).filter(
      ({ task }) => chosen.includes(task.service) || task.service === flags.exitCodeFrom,
    );
  const body = { services: named, timeout: flags.timeout };
  const order = () => client.json<StackChange>('POST', `${stackRoute(name)}/stop`, body);
  const stop = async () => printWarnings((await whileNoMaster(order)).warnings ?? []);
  if (!stopsOnExit(flags)) {
    const interrupted = (): void => note(`the project stays deployed; to remove it: task-org down -p ${name}`);
    // `untilStarted` ends the command.
    process.once('SIGINT', interrupted);
    await untilStarted().finally(() => process.off('SIGINT', interrupted));
    if (attached.length === 0) return;
  }
  note('Ctrl-C stops the services; up -d leaves them running.');
  process.once('SIGINT', () => {
    note('stopping');
    process.exitCode = 130;
    stop().catch((error: unknown) => process.exit(printError(error)));
  });
  if (!stopsOnExit(flags)) {
    await logs();
    printExits(await replicas());
    return;
  }
  const shown = logs().catch(printError);
  const exited = untilExit(replicas, (replica) => endsTheRun(project, flags, replica));
  try {
    const { cause, all } = await Promise.race([exited, untilStarted().then(() => exited)]);
    if (cause !== undefined) note(`${cause.task.service} has exited; stopping the other services`);
    const from = flags.exitCodeFrom === undefined ? cause : all.find(({ task }) => task.service === flags.exitCodeFrom);
    const own = cause?.task === from?.task ? cause : from;
    process.exitCode ??= own === undefined ? 0 : hasExited(own) ? (own.exitCode ?? 0) : STOPPED_EXIT_CODE;
  } finally {
    await stop();
    await shown;
  }
  printExits((await exited).all);
}

function printExits(replicas: readonly Replica[]): void {
  for (const { task, slot, exitCode } of replicas.filter(hasExited))
    print(`${task.service}-${slot + 1} exited with code ${exitCode}`);
}

/** A job that has completed for another service is no reason to stop that one. */
function endsTheRun({ services }: Project, flags: UpFlags, { task: { service }, exitCode }: Replica): boolean {
  if (exitCode !== 0 || service === flags.exitCodeFrom) return true;
  return !isAwaitedJob(services, service) && !flags.abortOnContainerFailure;
}

/** Without a `cause`, nothing runs any more. */
async function untilExit(
  replicas: () => Promise<Replica[]>,
  isCause: (replica: Replica) => boolean,
): Promise<{ cause: Replica | undefined; all: Replica[] }> {
  for (const poll = new Poll(POLL_MS); ; await poll.pause()) {
    const all = await replicas();
    const cause = all.find((replica) => hasExited(replica) && isCause(replica));
    if (cause !== undefined || all.every(({ state }) => state === 'finished' || state === 'stopped'))
      return { cause, all };
  }
}
