import { machine, type } from 'node:os';
import type { Readable } from 'node:stream';
import { TaskOrgError } from '../../model/errors.ts';
import type { ServiceStatus } from '../install/client.ts';
import type { Host } from './model.ts';
import type { Machine } from './operations.ts';
import { findMissingScript, parseMissing } from './packages.ts';
import type { Release } from './release.ts';
import { runOverSsh, shellQuote } from './ssh.ts';

// On a host, $base/releases/ID holds a release with its `node`, and $base/current links to the one in use.

const PRELUDE = `umask 022; base=$HOME/.local/share/task-org; bin=$HOME/.local/bin
if [ "$(id -u)" = 0 ]; then base=/opt/task-org; bin=/usr/local/bin; fi
cli() { dir=$1; shift; "$dir/node" -- "$dir/dist/task-org.js" "$@"; }`;
/** A login without a terminal often lacks these. */
const WITH_SBIN = 'PATH=$PATH:/usr/sbin:/sbin';
const PROBE = `echo "$(uname -sm)|$(node --version 2>/dev/null)|$(if [ -x "$release/node" ]; then echo present; fi)"`;
/** Keeps the previous release, and never replaces a program that somebody else installed. */
const ACTIVATE = `old=$(readlink "$base/current" || :)
if [ "$old" != "$release" ]; then
  ln -sfn "$release" "$base/current"
  for dir in "$base"/releases/*; do [ "$dir" = "$release" ] || [ "$dir" = "$old" ] || rm -rf "$dir"; done
fi
mkdir -p "$bin"
for name in task-org task-org-peer; do
  if [ -e "$bin/$name" ] || [ -L "$bin/$name" ]; then continue; fi
  printf '#!/bin/sh\\nexec "%s/node" -- "%s/dist/%s.js" "$@"\\n' "$base/current" "$base/current" "$name" >"$bin/$name"
  chmod 755 "$bin/$name"
done`;

function isRecentNode(version: string): boolean {
  const [major = 0, minor = 0] = version.slice(1).split('.').map(Number);
  return major > 22 || (major === 22 && minor >= 15);
}

const unpackScript = (include: {
  readonly node: boolean;
  readonly packages: boolean;
}): string => `mkdir -p "$base/releases"
new=$(mktemp -d "$release.XXXXXX"); trap 'rm -rf "$new"' EXIT; chmod 755 "$new"; cd "$new"
tar -xzmf -
${include.node ? '' : 'ln -s "$(node -p process.execPath)" node'}
${include.packages ? '' : 'npm install --omit=dev --ignore-scripts --no-audit --no-fund'}
./node -e 'require("classic-level"); require("koffi")' || { echo 'the program cannot run on this system' >&2; exit 1; }
rm -rf "$release"; mv "$new" "$release"`;

export function sshMachine(
  host: Host,
  release: Release,
  config: string | undefined,
  say: (line: string) => void,
): Machine {
  const label = host.name ?? host.host;
  const run = async (script: string, input?: Readable | string): Promise<string> => {
    const full = `${PRELUDE}\nrelease=$base/releases/${shellQuote(release.id)}\n${script}`;
    const { result, warnings } = await runOverSsh(host, full, { config, input });
    for (const warning of warnings) say(`${label}: ${warning}`);
    return result;
  };
  const cli = (...args: string[]): string =>
    `cli "$release" ${[...(host.dataDir === undefined ? [] : ['--data-dir', host.dataDir]), ...args].map(shellQuote).join(' ')}`;
  return {
    label,
    ship: async () => {
      const [platform, node = '', present] = (await run(PROBE)).split('|');
      if (present) return;
      const include = { node: !isRecentNode(node), packages: platform === `${type()} ${machine()}` };
      if (include.node && !include.packages)
        throw new TaskOrgError('refused', `this machine's Node does not run on ${platform}`, {
          hint: 'install Node 22.15 or newer, with npm, on the host',
        });
      say(`${label}: copying ${release.id}${include.node ? ' and Node' : ''}`);
      await run(unpackScript(include), release.archive(include));
    },
    status: async () => JSON.parse(await run(cli('service', 'status', '--format', 'json'))) as ServiceStatus,
    missingPackages: async () => parseMissing(await run(`${WITH_SBIN}\n${findMissingScript()}`)),
    installPackages: async (script) => {
      say(`${label}: installing packages`);
      await run(`${WITH_SBIN}\n${script}`).catch((cause: Error) => {
        throw new TaskOrgError('refused', `cannot install packages: ${cause.message}`, {
          hint: 'install them yourself, or go on without them with --no-install-packages',
        });
      });
    },
    isCurrent: ({ program }) => program?.includes(`/releases/${release.id}/`) === true,
    install: async (token) => {
      say(`${label}: ${token === undefined ? 'installing the service' : 'joining'}`);
      const args = [
        ...(host.name === undefined ? [] : ['--name', host.name]),
        ...(host.args ?? []),
        ...(token === undefined ? [] : ['--join', '-']),
      ];
      await run(`${cli('service', 'install', '--allow-background', '--', ...args)}\n${ACTIVATE}`, token);
    },
    start: async () => void (await run(cli('service', 'start'))),
    token: ({ dataDir }) => run(cli('--host', `unix:${dataDir}/api.sock`, 'token', '--expires', '15m')),
    uninstall: () => {
      say(`${label}: stopping`);
      return run(`for dir in "$base/current" "$base"/releases/*; do
  if [ -x "$dir/node" ]; then cli "$dir" service uninstall; exit; fi
done
if command -v task-org >/dev/null; then task-org service uninstall; else echo 'not installed'; fi`);
    },
  };
}
