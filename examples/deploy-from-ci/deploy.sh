#!/bin/sh
# Builds the Compose project in the current directory with the local Docker, and deploys it without a registry.
# It runs on a laptop or a CI runner that has Docker and the task-org command, and needs no peer there.
#
# Once, on a machine of the cluster whose peer has api.listen (see docs/access.md):
#
#   task-org api-token create ci --role operator --stack shop
#   task-org ca
#
# Then, with their output in the runner's secret variables:
#
#   DEPLOY_URL=https://node1:7443 DEPLOY_TOKEN=... DEPLOY_CA=... ./deploy.sh
#
# Arguments replace "up --build --wait", as in: ./deploy.sh logs web
set -eu
: "${DEPLOY_URL:?set it to the address of a peer}" "${DEPLOY_TOKEN:?set it to an API token}" "${DEPLOY_CA:?set it to the output of task-org ca}"
[ $# -gt 0 ] || set -- up --build --wait

# The context holds the token, so it is kept in a directory that is removed afterwards.
XDG_CONFIG_HOME=$(mktemp -d)
export XDG_CONFIG_HOME
trap 'rm -rf "$XDG_CONFIG_HOME"' EXIT
trap 'exit 130' INT TERM

printf '%s\n' "$DEPLOY_CA" >"$XDG_CONFIG_HOME/ca.pem"
printf '%s\n' "$DEPLOY_TOKEN" |
  task-org context create deploy "$DEPLOY_URL" --ca-file "$XDG_CONFIG_HOME/ca.pem" --token-file - >/dev/null
task-org --context deploy compose "$@"
