#!/usr/bin/env bash
# `npm run soak`: every test including the slow ones, then long simulations. With arguments, only the matching test files.
set -euo pipefail
cd "$(dirname "$0")/../.."

failed=0
TASKORG_TEST_SOAK=1 npm test -- "$@" || failed=1
if [ $# -eq 0 ]; then
  npm run simulate -- --hours 15 --min-seeds 30 --machines mixed || failed=1
  npm run simulate -- --chunks || failed=1
fi
exit "$failed"
