#!/usr/bin/env bash
# `npm run soak`: every test including the slow ones, and long simulations. With names, only the matching test files.
# --changed [BASE] runs the files that concern a change, and --part K/N a share of everything. See docs/testing.md.
# With qemu and mmdebstrap, that includes a Debian virtual machine. TEST_VM_CACHE names the directory that keeps its image.
set -euo pipefail
cd "$(dirname "$0")/../.."
export PATH="$PWD/node_modules/.bin:$PATH"

logs=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; rm -rf "$logs"' EXIT
declare -A simulations=()
failed=()

# At the lowest priority beside the tests, most of which wait for timeouts and leave the processors idle.
simulate() {
  nice -n 19 node test/simulate/cli.ts --workers 1 "${@:2}" >"$logs/$1" 2>&1 &
  simulations[$1]=$!
}

# `parts` is 0 in a run without the simulations.
part=1 parts=$(($# == 0))
if [[ " $* " =~ \ --(changed|part|list|save-durations)[\ =] ]]; then
  files=$(node config/tooling/soak-select.ts "$@")
  [ -n "$files" ] || exit 0
  if [[ " $* " != *' --changed '* && " $* " =~ \ --part[\ =]([0-9]+)/([0-9]+) ]]; then
    part=$((10#${BASH_REMATCH[1]})) parts=$((10#${BASH_REMATCH[2]}))
  fi
  mapfile -t files <<<"$files"
  set -- "${files[@]}"
fi

npm run -s build
if [ "$parts" -gt 0 ]; then
  share() { echo $((($1 + parts - 1) / parts)); }
  seed=$(date -u +%F)
  [ "$parts" -eq 1 ] || seed+=-part$part
  # A seed of the cluster's simulation lasts half an hour.
  seeds=$(share 30)
  simulate cluster --seed "$seed" --hours "$((seeds / 2)).$((seeds % 2 * 5))" --min-seeds "$seeds" --machines mixed
  simulate chunk --seed "$seed" --chunks --runs "$(share 10000)"
  simulate volume --seed "$seed" --volumes --hours "$(share 50)"
fi

TASKORG_TEST_SOAK=1 vitest run --config config/tooling/vitest.config.ts --reporter default \
  --reporter ./config/tooling/progress-reporter.ts --reporter ./config/tooling/times-reporter.ts \
  --reporter ./config/tooling/soak-reporter.ts "$@" || failed+=(tests)

for name in "${!simulations[@]}"; do
  printf '\n== %s simulation\n' "$name"
  wait "${simulations[$name]}" || failed+=("$name-simulation")
  cat "$logs/$name"
done

printf '\nThe soak took %d min %d s. Failed: %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "${failed[*]:-nothing}"
[ ${#failed[@]} -eq 0 ]
