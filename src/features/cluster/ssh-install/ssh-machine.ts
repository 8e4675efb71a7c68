import type { Readable } from 'node:stream';
import { PACKAGE_DIR } from '#adapters/host/own-release.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ServiceStatus } from '#features/cluster/local-install/client.ts';
import { quoteWord } from '#model/shell-words.ts';
import type { Host } from './model.ts';
import type { Machine } from './operations.ts';
import { APT_INSTALL, findMissingScript, LIBATOMIC, parseMissing } from './packages.ts';
import type { Release, Shipment } from './release.ts';
import { runOverSsh } from './ssh.ts';

// On a host, $base/releases/$id holds a release with its `node`, and `service install` links $base/current to the one in use.
// Root uses the Debian package instead, if the host has it.

const PRELUDE = `umask 022; base=$HOME/.local/share/task-org; format=tar
if [ "$(id -u)" = 0 ]; then base=/opt/task-org; [ ! -f ${PACKAGE_DIR}/release.json ] || format=deb; fi
release=$base/releases/$id; deb=$release.deb
[ $format = tar ] || release=${PACKAGE_DIR}
cli() { dir=$1; shift; "$dir/node" -- "$dir/dist/task-org.js" "$@"; }`;
/** A login without a terminal often lacks these. */
const WITH_SBIN = 'PATH=$PATH:/usr/sbin:/sbin';
const PROBE = `if [ $format = deb ]; then grep -qF "\\"$id\\"" "$release/release.json"; else [ -x "$release/node" ]; fi && has=yes || has=
echo "$(uname -sm)|$(node --version 2>/dev/null)|$format|$has"`;
const SAVE_DEB = 'mkdir -p "$base/releases"; cat >"$deb"';
/** Restarts a running peer. Two releases may have the same version. */
const INSTALL_DEB = `${WITH_SBIN}; if [ -f "$deb" ]; then ${APT_INSTALL} --reinstall "$deb"; rm -f "$deb"; fi`;
const NO_LIBATOMIC = `Node needs ${LIBATOMIC}: install the package libatomic1 (libatomic with dnf) on this host`;

const unpackScript = ({ lacks }: Shipment): string => `mkdir -p "$base/releases"
new=$(mktemp -d "$release.XXXXXX"); trap 'rm -rf "$new"' EXIT; chmod 755 "$new"; cd "$new"
tar -xzmf - --strip-components=1
${lacks?.node ? 'ln -s "$(node -p process.execPath)" node' : ''}
${lacks?.packages ? 'npm install --omit=dev --ignore-scripts --no-audit --no-fund' : ''}
case $(./node --version 2>&1) in *${LIBATOMIC}*) echo '${NO_LIBATOMIC}' >&2; exit 1 ;; esac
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
    const full = `id=${quoteWord(release.id)}\n${PRELUDE}\n${script}`;
    const { result, warnings } = await runOverSsh(host, full, { config, input });
    for (const warning of warnings) say(`${label}: ${warning}`);
    return result;
  };
  const cli = (...args: string[]): string =>
    `cli "$release" ${[...(host.dataDir === undefined ? [] : ['--data-dir', host.dataDir]), ...args].map(quoteWord).join(' ')}`;
  /** All lines, which `run` would cut down to the last. A status that reports a problem exits with 1, and is still an answer. */
  const outputOf = async (script: string): Promise<string> => {
    const line = await run(`code=0; out=$(${script}) || code=$?
case $code:$out in 0:* | 1:?*) ;; *) exit $code ;; esac
echo; echo "$out" | base64 | tr -d '\\n'`);
    return Buffer.from(line, 'base64').toString();
  };
  /** What `ship` found. Undefined on a host without the Debian package. */
  let debian: 'current' | 'outdated' | undefined;
  return {
    label,
    ship: async () => {
      const [platform = '', node = '', format, isPresent] = (await run(PROBE)).split('|');
      if (format === 'deb') debian = isPresent ? 'current' : 'outdated';
      if (isPresent) return;
      const shipment = await release.shipmentFor({ platform, node, format: debian ? 'deb' : 'tar' });
      say(`${label}: copying ${release.id}`);
      await run(debian ? SAVE_DEB : unpackScript(shipment), shipment.bytes);
    },
    status: async () => JSON.parse(await outputOf(cli('service', 'status', '--format', 'json'))) as ServiceStatus,
    query: (...args) => outputOf(cli(...args)),
    savedFirewall: () => outputOf(`${WITH_SBIN}; iptables-save 2>/dev/null || true`),
    missingPackages: async () => parseMissing(await run(`${WITH_SBIN}\n${findMissingScript()}`)),
    installPackages: async (script) => {
      say(`${label}: installing packages`);
      await run(`${WITH_SBIN}\n${script}`).catch((cause: Error) => {
        throw new TaskOrgError('refused', `cannot install packages: ${cause.message}`, {
          hint: 'install them yourself, or go on without them with --no-install-packages',
        });
      });
    },
    isCurrent: ({ program }) =>
      debian !== 'outdated' && program?.includes(debian ? `${PACKAGE_DIR}/` : `/releases/${release.id}/`) === true,
    install: async (token) => {
      say(`${label}: ${token === undefined ? 'installing the service' : 'joining'}`);
      const args = [
        ...(host.name === undefined ? [] : ['--name', host.name]),
        ...(host.args ?? []),
        ...(token === undefined ? [] : ['--join', '-']),
      ];
      if (debian === 'outdated') await run(INSTALL_DEB);
      await run(cli('service', 'install', '--allow-background', '--', ...args), token);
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
