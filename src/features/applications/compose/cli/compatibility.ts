import { type Command, Option } from 'commander';
import { TaskOrgError } from '#model/errors.ts';

// Docker Compose's commands and flags that have no effect here, or are refused with what to use instead.

const WATCH = 'task-org compose up -d --build deploys changed files';

const UNSUPPORTED_COMMANDS: Readonly<Record<string, string>> = {
  attach: 'task-org compose logs -f shows the output, and task-org compose exec runs a command',
  bridge: 'task-org compose config prints the project',
  commit: 'build the image from a Dockerfile: task-org compose build',
  events: 'task-org events -f follows the events of the cluster',
  export: 'task-org compose cp SERVICE:PATH - writes a tar archive',
  pause: 'task-org compose stop stops services',
  publish: 'task-org compose push pushes the images',
  unpause: 'task-org compose start starts stopped services',
  volumes: 'task-org volume ls STACK lists them',
  watch: WATCH,
};

const BUILDX = 'build with docker buildx, and name the result as the image of the service';
const DOCKER_CONFIG = 'docker compose config has it, and needs no engine';
const PINNED = 'up pins each image by itself; task-org compose images shows the versions';
const ATTACH = 'use up -d, and then task-org compose logs -f SERVICE...';
const QUIET_BUILD = 'run task-org compose build -q first';

/** By command. */
const UNSUPPORTED_FLAGS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  build: { '--check': BUILDX, '--print': BUILDX, '--provenance [value]': BUILDX, '--sbom [value]': BUILDX },
  config: {
    '--environment': DOCKER_CONFIG,
    '--hash <services>': 'task-org compose up --dry-run shows which services have changed',
    '--lock-image-digests': PINNED,
    '--models': DOCKER_CONFIG,
    '--no-consistency': DOCKER_CONFIG,
    '--no-env-resolution': DOCKER_CONFIG,
    '--no-interpolate': DOCKER_CONFIG,
    '--no-normalize': DOCKER_CONFIG,
    '--no-path-resolution': DOCKER_CONFIG,
    '--resolve-image-digests': PINNED,
    '--variables': DOCKER_CONFIG,
  },
  exec: { '--privileged': 'set privileged: true on the service, or use --user root' },
  run: { '--quiet-build': QUIET_BUILD },
  up: {
    '--always-recreate-deps': '--force-recreate also replaces the containers of dependencies',
    '--attach <service>': ATTACH,
    '--attach-dependencies': ATTACH,
    '--menu': 'leave it out: there is no menu',
    '--no-attach <service>': ATTACH,
    '--quiet-build': QUIET_BUILD,
    '-V, --renew-anon-volumes': 'task-org compose rm -sv SERVICE deletes anonymous volumes',
    '-w, --watch': WATCH,
  },
};

/** These change nothing, so a dry run is the command itself. */
const READ_ONLY = ['config', 'images', 'logs', 'ls', 'port', 'ps', 'stats', 'top', 'version'];

const unsupported = (what: string, hint: string): TaskOrgError =>
  new TaskOrgError('invalid_input', `${what} is not supported`, { hint });

/** Call once all commands are defined. */
export function addCompatibility(compose: Command): void {
  compose
    .addOption(
      new Option('--ansi <when>', 'when logs are coloured (COMPOSE_ANSI)').choices(['never', 'always', 'auto']),
    )
    .on('option:ansi', (when: string) => {
      process.env.COMPOSE_ANSI = when;
    })
    .option('--dry-run', 'as up --dry-run; other commands that change something refuse it');
  for (const flags of ['--all-resources', '--compatibility', '--parallel <n>', '--progress <type>'])
    compose.option(flags, 'accepted for compatibility; has no effect');
  for (const command of compose.commands) {
    for (const [flags, hint] of Object.entries(UNSUPPORTED_FLAGS[command.name()] ?? {})) {
      const option = new Option(flags).hideHelp();
      command.addOption(option).on(`option:${option.name()}`, () => {
        throw unsupported(`compose ${command.name()} ${option.long ?? option.short}`, hint);
      });
    }
    addDryRun(compose, command);
  }
  for (const [name, hint] of Object.entries(UNSUPPORTED_COMMANDS))
    compose
      .command(`${name} [arguments...]`, { hidden: true })
      .helpOption(false)
      .allowUnknownOption()
      .action(() => {
        throw unsupported(`compose ${name}`, hint);
      });
}

/** Docker takes `--dry-run` before or after any command. A command without a dry run must not run instead. */
function addDryRun(compose: Command, command: Command): void {
  const hasDryRun = command.options.some(({ long }) => long === '--dry-run');
  if (!hasDryRun) command.addOption(new Option('--dry-run').hideHelp());
  command.hook('preAction', () => {
    if (!compose.getOptionValue('dryRun') && !command.getOptionValue('dryRun')) return;
    if (hasDryRun) command.setOptionValue('dryRun', true);
    else if (!READ_ONLY.includes(command.name()))
      throw unsupported(`compose ${command.name()} --dry-run`, 'nothing was changed; only up has a dry run');
  });
}
