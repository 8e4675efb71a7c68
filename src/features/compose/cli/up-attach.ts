import type { ApiClient } from '../../../client/api-client.ts';
import { note, printError } from '../../../terminal/output.ts';
import type { Project } from '../loader/load-project.ts';
import { showLogs } from './logs.ts';
import { stackRoute } from './project.ts';

/** As in Docker: shows the logs, and Ctrl-C stops the services. */
export async function attach(client: ApiClient, { name, services }: Project, named: readonly string[]): Promise<void> {
  const attached = (named.length > 0 ? named : [...services.keys()]).filter(
    (service) => services.get(service)?.attach !== false,
  );
  if (attached.length === 0) return;
  note('Ctrl-C stops the services; up -d leaves them running.');
  process.once('SIGINT', () => {
    note('stopping');
    process.exitCode = 130;
    client
      .json('POST', `${stackRoute(name)}/stop`, { services: named })
      .catch((error: unknown) => process.exit(printError(error)));
  });
  await showLogs(client, name, attached, { follow: true, tail: 100, lastRun: true });
}
