import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { clientAction, pairs } from '#terminal/command.ts';
import { Poll } from '#terminal/poll.ts';
import { fetchServices, loadOptions, projectName, stackRoute } from './project.ts';
import { waitForStack } from './wait.ts';

const APPLY_POLL_MS = 50;
const APPLY_TIMEOUT_MS = 10_000;

export function scaleCommand(compose: Command): void {
  const command = compose
    .command('scale <service=replicas...>')
    .description('change the number of replicas of deployed services until the next up, and start stopped ones')
    .option('--no-deps', 'do not start the services that they depend on');
  clientAction(command, async (client, texts: string[], { deps }: { deps: boolean }) => {
    const wanted = pairs('scale', texts);
    for (const [service, count] of Object.entries(wanted))
      if (!/^\d{1,6}$/.test(count))
        throw new TaskOrgError('invalid_input', `scale ${service}=${count}: expected a whole number of replicas`);
    await (await import('./other-file.ts')).servicesOfFile(client, await loadOptions(compose), Object.keys(wanted));
    const stack = await projectName(compose);
    const fetch = () => fetchServices(client, stack, Object.keys(wanted));
    const tasks = await fetch();
    for (const { id, service } of tasks)
      await client.json('POST', `/v1/tasks/${id}/scale`, { replicas: Number(wanted[service]) });
    // The change is committed, but this peer may not have applied it yet.
    for (const poll = new Poll(APPLY_POLL_MS, APPLY_TIMEOUT_MS); !poll.isOverdue; await poll.pause())
      if ((await fetch()).every(({ service, slots }) => slots.length === Number(wanted[service]))) break;
    const stopped = tasks.filter(({ desired, service }) => desired === 'stopped' && Number(wanted[service]) > 0);
    if (!deps) for (const { id } of stopped) await client.json('POST', `/v1/tasks/${id}/start`, {});
    else if (stopped.length > 0)
      await client.json('POST', `${stackRoute(stack)}/start`, { services: stopped.map(({ service }) => service) });
    const running = tasks.filter((task) => task.desired === 'running' || stopped.includes(task));
    await waitForStack(
      client,
      stack,
      running.map(({ name }) => name),
    );
  });
}
