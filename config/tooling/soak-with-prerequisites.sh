#!/usr/bin/env bash
# The second half of `.ci/run --soak`: installs what only the soak needs, and runs it with those prerequisites required.
# Usage: soak-with-prerequisites.sh WORK_DIRECTORY [ARGUMENT...], with the environment that .ci/run has set up.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$1

PACKAGES=(
  # Virtual machines, and the Debian package that they install
  qemu-system-x86 qemu-system-arm mmdebstrap openssh-client dpkg-dev lintian
  # Applications
  mariadb-server-core mariadb-client-core wordpress wordpress-theme-twentytwentythree php-cli php-mysql mpd
  python3-opencv opencv-data python3-skimage
  # Languages of code runs
  default-jdk-headless nodejs
  # A registry's login, a LAN's DHCP and DNS, a pool of disks, and the verification of volumes
  apache2-utils dnsmasq-base mergerfs fio
  # The tools that owners use on live folders
  rsync restic samba smbclient
)

download apt-get install -y -qq --no-install-recommends "${PACKAGES[@]}" >/dev/null
# Only the program: installing the package would start a server.
(cd "$work" && download apt-get download -qq prometheus)
dpkg --fsys-tarfile "$work"/prometheus_*.deb | tar -x -C "$work" ./usr/bin/prometheus
download micromamba create -q -y -p "$work/soak" --override-channels -c conda-forge 'traefik=3' seaweedfs gitea
ln -s "$work/soak/bin/traefik" "$work/soak/bin/weed" "$work/soak/bin/gitea" "$work/bin/"
download config/tooling/build-release.sh "$EARLIER_RELEASES"

# These two come from Debian unstable, which can change any day. A failure should fail only the tests that need them.
export NEWER_ENGINE=$work/engine
config/tooling/fetch-engine.sh "$NEWER_ENGINE" || echo 'The newer engine could not be fetched.' >&2
config/tooling/build-criu.sh || echo 'CRIU could not be built, or does not work on this kernel.' >&2

# The remaining exceptions depend on the machine.
TEST_REQUIRE=$(tr , '\n' <<<"$TEST_REQUIRE" | grep -vxE -e '-(soak|jdk|criu|criu-restore)' | paste -sd ,)
npm run soak -- "${@:2}"
