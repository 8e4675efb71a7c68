#!/bin/sh
# Installs task-org on this machine and starts its peer.
# The braces make the shell read the whole script first, so a truncated copy runs nothing.
{
set -eu

usage() {
  cat <<'END'
Usage: install.sh [options] [SOURCE] [-- options of task-org-peer]

SOURCE is the directory or base URL of a release, or one .deb or .tar.gz in it.
The default is the directory of this script. A second run keeps the peer's
options unless you give new ones.

  --join TOKEN        join a cluster; - reads the token from standard input
  --join-file FILE    read the token from a file
  --user              install without root, in your home directory
  --allow-background  without systemd, run the peer as a background process
END
}

warn() { printf 'install.sh: warning: %s\n' "$1" >&2; }
fail() {
  printf 'install.sh: %s\n' "$1" >&2
  [ $# -lt 2 ] || printf '  hint: %s\n' "$2" >&2
  exit 1
}
# Takes the name of a program or of a shared library.
has() { case $1 in *.so.*) ldconfig -p | grep -F "$1" ;; *) command -v "$1" ;; esac >/dev/null 2>&1; }
is_url() { case $1 in http://* | https://*) ;; *) return 1 ;; esac; }

check_machine() {
  from_npm='with Node 26 or newer, install the npm package instead'
  [ "$(uname -s)" = Linux ] || fail "this release is for Linux, not $(uname -s)" "$from_npm"
  case $(uname -m) in
    x86_64) arch=x64 deb_arch=amd64 ;;
    aarch64 | arm64) arch=arm64 deb_arch=arm64 ;;
    arm*) fail '32-bit ARM is not supported' 'install a 64-bit operating system' ;;
    *) fail "this release is for x86-64 and arm64, not $(uname -m)" ;;
  esac
  libc=$(getconf GNU_LIBC_VERSION 2>/dev/null) ||
    fail 'this release needs glibc, and this system has another C library, such as musl' "$from_npm"
  [ "$(getconf LONG_BIT)" = 64 ] ||
    fail 'the kernel is 64-bit, but the programs of this system are 32-bit' 'install a 64-bit operating system'
  minor=${libc#glibc 2.}
  [ "${minor%%.*}" -ge 28 ] || fail "this release needs glibc 2.28 or newer, not $libc" 'upgrade the operating system'

  if [ "$(id -u)" = 0 ]; then
    [ -z "$user" ] || fail '--user is for users other than root'
    base=/opt/task-org commands=/usr/local/bin
  else
    [ -n "$user" ] || fail 'installing needs root' 'use sudo, or add --user for a peer without container volumes'
    base=$HOME/.local/share/task-org commands=$HOME/.local/bin
  fi
  [ -n "$background" ] || { [ -d /run/systemd/system ] && systemctl ${user:+--user} show-environment >/dev/null 2>&1; } ||
    fail "systemd is not running${user:+ for this user}" 'add --allow-background to run the peer without it'
}

# Copies a file of the release into $tmp.
fetch() {
  if ! is_url "$from"; then
    cp -- "$from/$1" "$tmp/$1"
  elif has curl; then
    curl -fsSL --retry 2 --connect-timeout 30 --speed-limit 1 --speed-time 60 -o "$tmp/$1" "$from/$1"
  elif has wget; then
    wget -q -T 60 -O "$tmp/$1" "$from/$1"
  else
    fail 'downloading needs curl or wget'
  fi || fail "cannot read $from/$1; nothing was changed" 'SOURCE must hold SHA256SUMS, release.json and the package'
}
checksum_of() { awk -v name="$1" '$2 == name || $2 == "*" name { print $1; exit }' "$tmp/SHA256SUMS"; }
fetch_checked() {
  [ -n "$(checksum_of "$1")" ] || fail "$from/SHA256SUMS does not list $1; nothing was changed"
  fetch "$1"
  [ "$(sha256sum <"$tmp/$1")" = "$(checksum_of "$1")  -" ] ||
    fail "$1 does not match its checksum; nothing was changed" 'download it again'
}
release_field() { sed -n 's/.*"'"$1"'": *"\([0-9][A-Za-z0-9.+~-]*\)".*/\1/p' "$tmp/release.json"; }

has_package() { [ -z "$user" ] && [ "$(dpkg-query -W -f '${db:Status-Status}' task-org 2>/dev/null)" = installed ]; }
is_offered() { [ -n "$(checksum_of "$1")" ] && { is_url "$from" || [ -f "$from/$1" ]; }; }

# A machine keeps the format that it has.
choose_file() {
  deb=task-org_${version}_$deb_arch.deb
  tarball=task-org-$version-linux-$arch.tar.gz
  if has_package; then
    usable=$deb
  elif [ "$manager" = apt-get ] && [ ! -e "$base/current" ]; then
    usable="$deb or $tarball"
  else
    usable=$tarball
  fi
  for file in $usable; do
    if [ "$file" = "${named:-$file}" ] && is_offered "$file"; then return; fi
  done
  fail "this machine needs $usable, which $source does not offer; nothing was changed"
}

# Never removes a package. Ubuntu's needrestart would restart Docker.
install_packages() {
  case $manager in
    apt-get)
      # One unreachable repository fails the update.
      [ -n "$updated" ] || apt-get update -qq || :
      updated=1
      DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
        apt-get install -qy --no-install-recommends --no-remove -o DPkg::Lock::Timeout=300 "$@"
      ;;
    dnf) dnf install -y "$@" ;;
    zypper) zypper --non-interactive install --no-recommends "$@" ;;
    pacman) pacman -S --needed --noconfirm "$@" ;;
    *) return 1 ;;
  esac
}

install_tools() {
  set --
  for tool in ip:iproute2 nft:nftables conntrack:conntrack nsenter:util-linux modprobe:kmod wg:wireguard-tools \
    arping:iputils-arping mkfs.ext4:e2fsprogs bwrap:bubblewrap libatomic.so.1:libatomic1; do
    has "${tool%:*}" || case $manager:${tool#*:} in
      dnf:iproute2) set -- "$@" iproute ;;
      dnf:conntrack | zypper:conntrack | pacman:conntrack) set -- "$@" conntrack-tools ;;
      dnf:iputils-arping | zypper:iputils-arping | pacman:iputils-arping) set -- "$@" iputils ;;
      dnf:libatomic1) set -- "$@" libatomic ;;
      pacman:libatomic1) set -- "$@" gcc-libs ;;
      *) set -- "$@" "${tool#*:}" ;;
    esac
  done
  [ $# = 0 ] || [ -n "$user" ] || install_packages "$@" || warn "could not install: $*"
}

# Takes the peer's options. What is missing afterwards, doctor reports.
install_recommended() {
  [ "$manager" = apt-get ] || return 0
  case " $* " in *' --witness '* | *' --runtime'[\ =]'none '* | *' --runtime'[\ =]'process '*) ;; *)
    if ! has docker && ! has dockerd && [ ! -e /snap/bin/docker ] && [ -z "${DOCKER_HOST:-}" ]; then
      # Debian 13 has the client in a package of its own.
      { install_packages docker.io apparmor ca-certificates && { has docker || install_packages docker-cli; }; } ||
        warn 'could not install Docker'
    fi ;;
  esac
  has rclone || install_packages rclone || warn 'could not install rclone, which only off-site backups need'
}

install_deb() {
  dir=/usr/lib/task-org
  if has_package && grep -qsF "\"$id\"" $dir/release.json; then return; fi
  fetch_checked "$file"
  # apt reads the file as its own user.
  chmod a+rX "$tmp" "$tmp/$file"
  install_packages --reinstall "$tmp/$file" || fail 'apt-get could not install the package' 'see its message above'
}

check_program() {
  problem=$("$1" --version 2>&1) || case $problem in
    *libatomic.so.1*) fail 'this release needs the library libatomic.so.1' 'as root, install the package libatomic1 (libatomic with dnf)' ;;
    *) fail "the program in $file does not run on this machine: $problem" ;;
  esac
}

install_tarball() {
  dir=$base/releases/$id
  [ -e "$dir/release.json" ] || fetch_checked "$file"
  # Node needs one of them.
  install_tools
  if [ ! -e "$dir/release.json" ]; then
    mkdir -p "$base/releases"
    unpacked=$(mktemp -d "$base/releases/.$id.XXXXXX")
    tar -xzf "$tmp/$file" -C "$unpacked" --strip-components=1 --no-same-owner || fail "cannot unpack $file in $base"
    check_program "$unpacked/bin/task-org"
    chmod 755 "$unpacked"
    sync -f "$unpacked"
    rm -rf "$dir"
    mv "$unpacked" "$dir"
  fi
}

# Takes the peer's options.
start_peer() {
  if [ $# = 0 ] && [ -n "$had_service" ]; then
    # `update` would restart a peer that is still starting, because that cannot name its release yet.
    case $had_service in *"\"$dir/"*) "$task_org" service start || return ;; esac
    "$task_org" service update || return
    set -- start
  else
    set -- install ${background:+--allow-background} -- "$@"
  fi
  printf '%s\n' "$token" | "$task_org" service "$@" ${token:+--join -}
}

token=${INSTALL_SH_TOKEN:-} exposed='' source='' user='' background='' named='' updated='' unpacked='' manager=''
unset INSTALL_SH_TOKEN
# The peer's options stay in "$@". The token is taken from either side of --.
after_dashes='' left=$#
while [ $left -gt 0 ]; do
  word=$1 left=$((left - 1))
  shift
  case $after_dashes:$word in
    *:--join | *:--join-file | *:--join=* | *:--join-file=*)
      [ -z "$token" ] || fail 'more than one join token is given'
      case $word in
        *=*) value=${word#*=} ;;
        *) [ $left -gt 0 ] || fail "$word needs a value"; value=$1 left=$((left - 1)); shift ;;
      esac
      case ${word%%=*}:$value in
        *:-) read -r token || : ;;
        --join:*) token=$value exposed=1 ;;
        *) token=$(cat -- "$value") || fail "cannot read the join token from $value" ;;
      esac
      case $token in torg1_?*) ;; *) fail 'that is not a join token' 'on a machine of the cluster, run: task-org token' ;; esac
      ;;
    1:*) set -- "$@" "$word" ;;
    :--) after_dashes=1 ;;
    :--user) user=1 ;;
    :--allow-background) background=1 ;;
    :-h | :--help) usage; exit ;;
    :-*) fail "unknown option $word" "options of the peer follow --; see install.sh --help" ;;
    *) [ -z "$source" ] || fail 'more than one SOURCE is given' 'see install.sh --help'; source=$word ;;
  esac
done

[ -z "$exposed" ] || [ -z "$source" ] || [ -e "$source" ] || case $source in
  */*) ;;
  *) fail 'the word beside the join token is not a SOURCE' 'paste the token as one line, without spaces' ;;
esac
# When the script is piped, $0 is the shell.
self=$0
[ -f "$self" ] && grep -qs '^# Installs task-org' "$self" || self=''
[ -n "$source" ] || [ -n "$self" ] || fail 'a piped script needs a SOURCE' 'end the command with: sh -s -- BASE-URL'
source=${source:-$(dirname -- "$self")}
case $source in
  *.deb | *.tar.gz) from=$(dirname -- "$source") named=${source##*/} ;;
  *) from=${source%/} ;;
esac
users_path=$PATH
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
umask 022
check_machine

tmp=$(mktemp -d)
trap 'rm -rf "$tmp" ${unpacked:+"$unpacked"}' EXIT
trap 'exit 130' HUP INT TERM
fetch SHA256SUMS
# Every user can read a command line, but not the environment. So the script starts again without the token in its arguments.
if [ -n "$exposed" ]; then
  if [ -z "$self" ]; then fetch_checked install.sh; fi
  exec <"${self:-$tmp/install.sh}"
  rm -rf "$tmp"
  export INSTALL_SH_TOKEN="$token" PATH="$users_path"
  exec sh -s -- ${user:+--user} ${background:+--allow-background} "$source" -- "$@"
fi
exec </dev/null

fetch_checked release.json
id=$(release_field id) version=$(release_field version)
if [ -z "$id" ] || [ -z "$version" ]; then fail "$from/release.json names no release"; fi
for name in pacman zypper dnf apt-get; do
  if [ -z "$user" ] && has $name; then manager=$name; fi
done
choose_file
echo "installing task-org $id from $file"
case $file in *.deb) install_deb ;; *) install_tarball ;; esac

task_org=$dir/bin/task-org
had_service=$("$task_org" service status --format json | grep '"installed":true') || install_recommended "$@"
start_peer "$@" || fail 'task-org is installed, but its peer did not start as asked' 'correct that, and run this script again'

found=$(PATH=$users_path && command -v task-org) || found=''
if [ -z "$found" ]; then
  warn "task-org is not on your PATH; add $commands"
elif [ "$(readlink -f "$found")" != "$task_org" ] && ! grep -qsF "$base/current" "$found"; then
  warn "$found is another installation of task-org; remove it, and run this script again"
fi

"$task_org" doctor || fail 'the peer runs, but doctor found an error' 'correct it, then run: task-org doctor'
printf '\ntask-org %s is running. Next:\n  task-org status    # how the cluster is doing\n' "$version"
[ -n "$token$had_service" ] || echo '  task-org token     # to add a machine, run there: install.sh --join TOKEN'
exit
}
