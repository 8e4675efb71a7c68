#!/usr/bin/env bash
# `npm run soak`: every test including the slow ones, and long simulations. With arguments, only the matching test files.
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

npm run -s build
if [ $# -eq 0 ]; then
  simulate cluster --hours 15 --min-seeds 30 --machines mixed
  simulate chunk --chunks
  simulate volume --volumes --hours 50
fi

TASKORG_TEST_SOAK=1 vitest run --config config/tooling/vitest.config.ts --reporter default \
  --reporter ./config/tooling/progress-reporter.ts --reporter ./config/tooling/times-reporter.ts "$@" || failed+=(tests)

if [ $# -eq 0 ]; then
  # The two excluded tests need a newer Node, for setDefaultCACertificates and to run TypeScript without NODE_OPTIONS.
  config/tooling/oldest-node.sh vitest run --config config/tooling/vitest.config.ts --project 'quick*' --project 'e2e units*' \
    -t '^(?!.*(a trusted certificate instead|process.*a replica reaches nobody))' \
    test/{oldest-node,storage,adapters,driver,contract,e2e} || failed+=(oldest-node)
fi

for name in "${!simulations[@]}"; do
  printf '\n== %s simulation\n' "$name"
  wait "${simulations[$name]}" || failed+=("$name-simulation")
  cat "$logs/$name"
done

printf '\nThe soak took %d min %d s. Failed: %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "${failed[*]:-nothing}"
[ ${#failed[@]} -eq 0 ]
