#!/usr/bin/env bash
# Builds the last release from git history, with its own dependencies, for the upgrade tests. Usage: build-release.sh DIRECTORY
set -euo pipefail
RELEASE=f248ecd
root=$(cd "$(dirname "$0")/../.." && pwd)
mkdir -p "$1"
git -C "$root" archive "$RELEASE" | tar -x -C "$1"
cd "$1"
npm ci --ignore-scripts --prefer-offline --no-audit --no-fund
node config/tooling/build.mjs
