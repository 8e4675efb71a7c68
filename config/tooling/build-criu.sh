#!/usr/bin/env bash
# CRIU as Debian's newest suite has it, built from its source into /usr/local/sbin: that of Debian 12 fails on newer kernels. For the
# tests of containers that move with their memory; without it they are skipped. Root, on Debian; a minute.
set -euo pipefail
list=/etc/apt/sources.list.d/criu-source.sources
work=$(mktemp -d)
trap 'rm -rf "$list" "$work"' EXIT
cd "$work"

# This machine's own source of packages, with another suite.
awk 'BEGIN { RS = "" } { print; exit }' /etc/apt/sources.list.d/debian.sources |
  sed -e 's/^Types:.*/Types: deb-src/' -e 's/^Suites:.*/Suites: unstable/' >"$list"
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends gcc make pkg-config dpkg-dev xz-utils libprotobuf-dev libprotobuf-c-dev \
  protobuf-c-compiler protobuf-compiler libnl-3-dev libcap-dev libnet1-dev libbsd-dev libnftables-dev libgnutls28-dev uuid-dev \
  libaio-dev >/dev/null
# Of what it fetches, only the makers' own archive is used.
apt-get source -qq --download-only criu || true
tar -xf criu_*.orig.tar.*
make -C criu-*/ -j"$(nproc)" criu PLUGINS= SKIP_PIP_INSTALL=1 WERROR=0 >build.log 2>&1 || { tail -n 20 build.log; exit 1; }
install criu-*/criu/criu /usr/local/sbin/criu
criu check
