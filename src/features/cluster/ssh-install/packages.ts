import { TaskOrgError } from '#model/errors.ts';

// The programs and libraries that a peer uses, and the shell scripts that find and install them on a host. Docker is left to the operator.

/** Node does not start without this library, which a minimal system lacks. */
export const LIBATOMIC = 'libatomic.so.1';

/** By file: its package in Debian, and where the name differs, in Fedora, openSUSE and Arch. */
export const PACKAGES: Readonly<Record<string, { readonly 'apt-get': string } & Partial<Record<Manager, string>>>> = {
  ip: { 'apt-get': 'iproute2', dnf: 'iproute' },
  nft: { 'apt-get': 'nftables' },
  conntrack: { 'apt-get': 'conntrack', dnf: 'conntrack-tools', zypper: 'conntrack-tools', pacman: 'conntrack-tools' },
  nsenter: { 'apt-get': 'util-linux' },
  modprobe: { 'apt-get': 'kmod' },
  wg: { 'apt-get': 'wireguard-tools' },
  arping: { 'apt-get': 'iputils-arping', dnf: 'iputils', zypper: 'iputils', pacman: 'iputils' },
  'mkfs.ext4': { 'apt-get': 'e2fsprogs' },
  bwrap: { 'apt-get': 'bubblewrap' },
  [LIBATOMIC]: { 'apt-get': 'libatomic1', dnf: 'libatomic', pacman: 'gcc-libs' },
};

/** One unreachable repository fails the update, and Ubuntu's needrestart would restart Docker. */
export const APT_INSTALL = `export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1; apt-get update || :
apt-get install -y --no-install-recommends --no-remove -o DPkg::Lock::Timeout=300`;

/** `ids`: values of ID or ID_LIKE in os-release. None of the commands asks a question. */
const MANAGERS = {
  'apt-get': { ids: ['debian', 'ubuntu'], install: APT_INSTALL },
  dnf: { ids: ['fedora', 'rhel', 'centos'], install: 'dnf install -y' },
  zypper: { ids: ['suse', 'opensuse'], install: 'zypper --non-interactive install --no-recommends' },
  pacman: { ids: ['arch'], install: 'pacman -S --needed --noconfirm' },
} as const;
type Manager = keyof typeof MANAGERS;

export interface MissingPackages {
  /** With Debian's names if the distribution is unknown. */
  readonly names: readonly string[];
  /** The script that installs them, or why there is none. */
  readonly install: { readonly script: string } | { readonly obstacle: string };
}

/** Prints one line for `parseMissing`. Only glibc's ldconfig lists libraries, so elsewhere none is reported. */
export const findMissingScript = (osRelease = '/etc/os-release'): string => `missing=
libraries=$(ldconfig -p 2>/dev/null) || libraries=${LIBATOMIC}
has() { case $1 in *.so.*) case $libraries in *"$1"*) ;; *) false ;; esac ;; *) command -v "$1" >/dev/null ;; esac; }
for name in ${Object.keys(PACKAGES).join(' ')}; do has $name || missing="$missing $name"; done
if [ -r ${osRelease} ]; then . ${osRelease}; fi
echo "$(uname -s)|$(id -u)|$ID $ID_LIKE|$missing"`;

/** Only names from the table above reach the script, whatever the host printed. */
export function parseMissing(line: string): MissingPackages {
  const [system, uid, ids = '', programs] = line.split('|');
  if (programs === undefined) throw new TaskOrgError('refused', 'cannot tell which packages it has');
  const manager = (Object.keys(MANAGERS) as Manager[]).find((name) =>
    MANAGERS[name].ids.some((id) => ids.split(' ').includes(id)),
  );
  const names = Object.entries(PACKAGES)
    .filter(([program]) => system === 'Linux' && programs.split(' ').includes(program))
    .map(([, byManager]) => (manager && byManager[manager]) ?? byManager['apt-get']);
  if (manager === undefined) return { names, install: { obstacle: 'install them with its package manager' } };
  if (uid !== '0') return { names, install: { obstacle: 'installing them needs root, or sudo: true' } };
  return { names, install: { script: `${MANAGERS[manager].install} ${names.join(' ')}` } };
}
