#!/usr/bin/env bash
# Unpacks the Docker Engine of Debian unstable into the given directory, for the lab hosts of the soak. Name that
# directory in NEWER_ENGINE. Nothing is installed, and apt's own state is left alone. On Debian; ten seconds.
set -euo pipefail
mkdir -p "${1:?name a directory}"
target=$(realpath "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
cd "$work"
mkdir -p sources lists/partial

# This machine's own source of packages, with another suite.
awk 'BEGIN { RS = "" } { print; exit }' /etc/apt/sources.list.d/debian.sources |
  sed 's/^Suites:.*/Suites: unstable/' >sources/unstable.sources
apt=(apt-get -qq -o Dir::Etc::sourcelist=/dev/null -o "Dir::Etc::sourceparts=$work/sources" -o "Dir::State::lists=$work/lists"
  -o "Dir::Cache=$work" -o Dir::State::status=/dev/null -o APT::Sandbox::User=root)
"${apt[@]}" update
# Not runc, which needs a newer C library. The installed one serves.
"${apt[@]}" download docker.io containerd
for package in ./*.deb; do dpkg-deb -x "$package" "$target"; done
"$target/usr/sbin/dockerd" --version
