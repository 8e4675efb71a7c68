import { spawn } from 'node:child_process';
import { type Command, Option } from 'commander';
import { clientAction, examples } from '../../terminal/command.ts';
import { note, print } from '../../terminal/output.ts';
import { ACCESS_LIMITS, ROLES, type Role } from '../access/model.ts';

function openBrowser(url: string): void {
  const { env, platform } = process;
  const desktop = platform === 'darwin' ? 'open' : (env.DISPLAY || env.WAYLAND_DISPLAY) && 'xdg-open';
  const program = env.BROWSER || desktop;
  if (!program || !/^https?:\/\//.test(url)) return;
  spawn(program, [url], { detached: true, stdio: 'ignore' })
    .on('error', () => note(`Could not start ${program}. Open the link yourself.`))
    .unref();
}

export function uiCommand(program: Command): void {
  const command = program
    .command('ui')
    .description('open the web page, signed in')
    .option('--print', 'only print the sign-in link')
    .addOption(new Option('--role <role>', 'sign in with a lower role than your own').choices(ROLES));
  command.addHelpText('after', examples('task-org ui', 'task-org ui --print --role viewer'));
  clientAction(command, async (client, options: { print?: boolean; role?: Role }) => {
    const { url, urls } = await client.json<{ url: string; urls: string[] }>('POST', '/v1/sign-in-links', {
      role: options.role,
    });
    print(url);
    for (const other of urls.slice(1)) note(`or ${other}`);
    note(`The link works once, within ${ACCESS_LIMITS.linkMs / 60_000} minutes.`);
    const { hostname, port } = new URL(url);
    if (urls.length === 1 && hostname === '127.0.0.1')
      note(`From another computer, first run: ssh -L ${port}:127.0.0.1:${port} THIS_MACHINE`);
    if (!options.print) openBrowser(url);
  });
}
