import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { LOCATIONS_HINT, SET_TIE_BREAKER, type TieBreakerView } from '#model/tie-breaker.ts';
import type { ClusterView } from '#services/api/schemas.ts';
import { clientAction, examples, formatOption } from '#terminal/command.ts';
import {
  addConnectionOptions,
  type ConnectionOptions,
  hasConnectionOptions,
  readConnection,
  readCredentials,
} from '#terminal/connection-options.ts';
import { note, print } from '#terminal/output.ts';

const PATH = '/v1/cluster/tie-breaker';

function printView({ location, state, message, next }: TieBreakerView): void {
  print(`location  ${escapeLine(location ?? 'none')}`);
  print(`state     ${state}: ${escapeLine(message)}`);
  if (next !== undefined) print(`next      ${escapeLine(next)}`);
}

/** A machine that is alone keeps the host keys that it has. Asking the server needs its name, and the name server may be down too. */
async function connectionFor(client: ApiClient, location: string, options: ConnectionOptions) {
  if (location.startsWith('sftp://') && options.knownHosts === undefined) {
    const { tieBreaker, peers } = await client.get<ClusterView>('/v1/cluster');
    if (
      tieBreaker?.location === location.replace(/\/+$/, '') &&
      peers.filter(({ status }) => status === 'alive').length === 1
    )
      return { credentials: await readCredentials({ kind: 'sftp' }, options) };
  }
  return await readConnection(location, options);
}

export function tieBreakerCommands(cluster: Command): void {
  const parent = cluster.command('tie-breaker').description('let two machines survive the loss of either');

  const set = parent
    .command('set <location>')
    .description('test and use a directory on a share, sftp://USER@HOST/PATH, s3://BUCKET/PATH or an off-site target');
  addConnectionOptions(set, ['s3', 'sftp']).addHelpText(
    'after',
    examples(
      `${SET_TIE_BREAKER} /mnt/nas/task-org`,
      `${SET_TIE_BREAKER} sftp://backup@nas.example.org/srv/task-org --ssh-key id_backup`,
      `${SET_TIE_BREAKER} s3://backups/home --endpoint https://s3.example.org`,
    ),
  );
  clientAction(set, async (client, location: string, options: ConnectionOptions) => {
    if (location.startsWith('rclone:') || (/^[^/].*\//.test(location) && !/^(s3|sftp):\/\//.test(location)))
      throw new TaskOrgError('invalid_input', 'location: this kind cannot be a tie-breaker', { hint: LOCATIONS_HINT });
    const isTarget = !/[/:]/.test(location);
    if (isTarget && hasConnectionOptions(options))
      throw new TaskOrgError('invalid_input', 'an off-site target has its own credentials', {
        hint: 'leave out the options, or give a URL',
      });
    const body = isTarget ? { target: location } : await connectionFor(client, location, options);
    note('Testing the store');
    const view = await client.json<TieBreakerView & { races: number }>('PUT', PATH, body);
    note(
      view.races > 0
        ? `Two machines raced for ${view.races} records, and never both won.`
        : 'It is the same store, and the credentials work.',
    );
    printView(view);
    // Copying data can take hours, and a machine that is alone has only changed the credentials.
    const isUsable = view.withoutData !== undefined || (view.races === 0 && view.state === 'alone');
    if (view.state !== 'ready' && view.state !== 'unused' && !isUsable)
      throw new TaskOrgError('timeout', 'the tie-breaker is set, but not ready yet', {
        hint: 'task-org cluster tie-breaker status',
      });
  });

  const status = parent
    .command('status')
    .description('show whether either machine can take over')
    .addOption(formatOption('table, or json'))
    .addHelpText('after', examples('task-org cluster tie-breaker status'));
  clientAction(status, async (client, { format }: { format?: string }) => {
    const view = await client.get<TieBreakerView>(PATH);
    if (view.state !== 'ready' && view.state !== 'unused') process.exitCode = 1;
    return format === 'json' ? print(JSON.stringify(view)) : printView(view);
  });

  const rm = parent
    .command('rm')
    .description('stop using the tie-breaker; the master then has the only vote')
    .addHelpText('after', examples('task-org cluster tie-breaker rm'));
  clientAction(rm, async (client) => printView(await client.json<TieBreakerView>('DELETE', PATH)));
}
