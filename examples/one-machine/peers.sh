# Three peers on this machine's loopback, each standing for a machine. Source this file in bash, at the root of a built clone.
#
#   power_on node1 node2 node3    starts peers; the first creates the cluster, and the others join it
#   power_off node2               kills a peer and its tasks without warning
#   task-org ...                  talks to a peer that is on
#
# Leaving the shell kills the peers and deletes their data. Their logs are in $PEERS_DIR.

PEERS_DIR=$(mktemp -d)
PEERS_PROGRAMS=$PWD/dist
# npm ci installs a suitable Node there.
PATH=$PWD/node_modules/.bin:$PATH
trap remove_cluster EXIT

task-org() {
  local socket
  for socket in "$PEERS_DIR"/node?/api.sock; do break; done
  TASKORG_HOST=unix:$socket "$PEERS_PROGRAMS/task-org.js" "$@"
}

are_peer_names() {
  [[ "$* " =~ ^(node[123] )+$ ]] || { echo 'name one or more of node1, node2 and node3' >&2; return 1; }
}

power_on() {
  local name dir token pid
  are_peer_names "$@" || return
  for name in "$@"; do
    dir=$PEERS_DIR/$name
    [ -S "$dir/api.sock" ] && continue
    # Only the first start needs a token, and the first peer needs none.
    token=
    if [ ! -d "$dir" ] && compgen -G "$PEERS_DIR/node?" >/dev/null; then token=$(task-org token) || return; fi
    # With its own session, the peer does not get a Ctrl-C that is meant for the shell.
    pid=$(
      PEER_DIR=$dir setsid "$PEERS_PROGRAMS/task-org-peer.js" --name "$name" --data-dir "$dir" --runtime process \
        --listen "/ip4/127.0.0.1/tcp/743${name#node}" --no-mdns ${token:+--join "$token"} >>"$dir.log" 2>&1 &
      echo $!
    )
    until TASKORG_HOST=unix:$dir/api.sock "$PEERS_PROGRAMS/task-org.js" node ls >/dev/null 2>&1; do
      kill -0 "$pid" 2>/dev/null || { tail -n 5 "$dir.log" >&2; return 1; }
      sleep 0.5
    done
    echo "$name is on"
  done
  # The cluster survives the loss of a peer only once all three vote.
  [ "$(compgen -G "$PEERS_DIR/node?/api.sock" | wc -l)" = 3 ] || return 0
  until task-org cluster status | grep -q '3 of 3 voters'; do sleep 0.5; done
}

power_off() {
  local name dir pid pids frozen
  are_peer_names "$@" || return
  for name in "$@"; do
    dir=$PEERS_DIR/$name
    # Tasks outlive their peer, so find both by their environment.
    pids=$(grep -lszF -e "PEER_DIR=$dir" -e "TASKORG_WORKDIR=$dir/" /proc/[0-9]*/environ | cut -d/ -f3)
    # Programs such as nginx overwrite their environment, but stay in their replica's session and directory.
    for pid in $(grep -shoP '"pid":\K\d+' "$dir"/copies/*/record.json | xargs -rn1 pgrep -s); do
      [[ $(readlink "/proc/$pid/cwd") != "$dir"/* ]] || pids+=" $pid"
    done
    for pid in $pids; do
      frozen=$(sed -n 's|^[0-9]*:freezer:\(.*/taskorg-.*\)|/sys/fs/cgroup/freezer\1/freezer.state|p' "/proc/$pid/cgroup" 2>/dev/null)
      kill -KILL "$pid" 2>/dev/null
      # Under cgroup v1, a frozen task dies only when it is thawed.
      [ -w "$frozen" ] && echo THAWED >"$frozen"
    done
    rm -f "$dir/api.sock"
    echo "$name is off"
  done
}

remove_cluster() {
  local id
  id=$(grep -shoP '"clusterId": ?"\K[^"]+' "$PEERS_DIR"/node?/cluster.json | tr -cd A-Za-z0-9 | cut -c1-8)
  power_off node1 node2 node3
  rm -rf "$PEERS_DIR"
  [ -z "$id" ] || find /sys/fs/cgroup -depth -type d -path "*/taskorg-$id-*" -delete 2>/dev/null
  return 0
}
