#!/usr/bin/env bash
# Builds earlier releases from git history into DIRECTORY/VERSION. Usage: build-release.sh DIRECTORY [previous]
# CI needs only the previous release, which is the last of this list. The soak needs all.
set -euo pipefail
RELEASES=(0.1.0=f248ecd 0.2.0=1043f57 0.3.0=1e26381e 0.4.0=213d2829 0.5.0=d39e64c7 0.6.0=fd3b14fb 0.7.0=ca34ce7a 0.8.0=f119c56d)
root=$(cd "$(dirname "$0")/../.." && pwd)

# True if the given checkout has installed every package of the release's lockfile, in the same version.
has_packages() {
  [ -e "$1/node_modules/esbuild" ] && node -e '
    const [theirs, ours] = process.argv.slice(1).map((dir) => require(`${dir}/package-lock.json`).packages);
    const isSame = ([path, { version }]) => path === "" || ours[path]?.version === version;
    process.exitCode = Object.entries(theirs).every(isSame) ? 0 : 1;' "$PWD" "$1"
}

# Takes the packages from the checkout `donor` if they fit.
build() {
  local dir=$1 commit=$2 donor=$3
  [ -e "$dir/dist/agent.js" ] && return
  mkdir -p "$dir"
  git -C "$root" archive "$commit" | tar -x -C "$dir"
  cd "$dir"
  # The tests run these on Node 26, whose buffer pool is 64 bytes larger than Buffer.poolSize. Releases up to 0.8.0 would try to free it.
  find src -name free.ts -exec sed -i 's/byteLength > Buffer.poolSize/& + 64/' {} +
  rm -rf node_modules
  if ! has_packages "$donor"; then
    npm ci --ignore-scripts --prefer-offline --no-audit --no-fund
  else
    mkdir node_modules
    # Hard links cannot cross file systems.
    cp -al "$donor"/node_modules/* node_modules 2>/dev/null || cp -a "$donor"/node_modules/* node_modules
  fi
  node config/tooling/build.mjs
}

newest=${RELEASES[-1]}
newest_dir=$(realpath -m "$1/${newest%=*}")
(build "$newest_dir" "${newest#*=}" "$root")
[ -z "${2:-}" ] || exit 0

builds=()
for release in "${RELEASES[@]::${#RELEASES[@]}-1}"; do
  build "$1/${release%=*}" "${release#*=}" "$newest_dir" &
  builds+=($!)
done
failed=0
for pid in "${builds[@]}"; do wait "$pid" || failed=1; done
exit "$failed"
