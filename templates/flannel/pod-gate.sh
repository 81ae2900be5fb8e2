#!/bin/sh
# Makes a new Node Ready while flannel starts, and holds its pods back until their network works.
# See kubeboot/components/network/pod_gate.py, which sets the variables.
# shellcheck disable=SC2154
set -eu

pids_of() { grep -lsx "$1" /proc/[0-9]*/comm | cut -d / -f 3; }

flannel_runs() { grep -qsx "$FLANNEL" /proc/[0-9]*/comm; }

# flannel replaces the link with its own file when it has created the tunnel and its packet rules.
has_tunnel() { [ ! -L "$SUBNET_FILE" ] && [ -s "$SUBNET_FILE" ]; }

has_tables() {
  existing=$(nft list tables) || return 1
  for table in $TABLES; do
    case $existing in *" $table"*) ;; *) return 1 ;; esac
  done
}

wait_until() { # CONDITION SECONDS INTERVAL
  read -r began _ </proc/uptime
  until "$1"; do
    read -r now _ </proc/uptime
    [ $((${now%.*} - ${began%.*})) -le "$2" ] || return 1
    sleep "$3"
  done
}

# Without a tunnel, the Node becomes NotReady again, and the waiting sandboxes fail before the lock is released.
# The link stays without its target, because flannel may replace it at any moment.
withdraw() {
  set +e
  trap '' TERM
  has_tunnel && return
  echo "flannel has not created its tunnel; this Node is not Ready until it has"
  rm -f "$STATE/subnet.env"
  mv -f "$CONFIG_FILE" "$SAVED_CONFIG"
  has_tunnel && mv -f "$SAVED_CONFIG" "$CONFIG_FILE"
  sleep 1 # A plugin that has already read the subnet file reaches the lock.
  for pid in $(pids_of host-local); do
    for descriptor in /proc/"$pid"/fd/*; do
      # shellcheck disable=SC3013 # dash, bash and BusyBox have -ef.
      [ "$descriptor" -ef "$LOCK" ] && kill -KILL "$pid"
    done
  done
}

wait_until flannel_runs "$PATIENCE" 0.1 || exit 0
mkdir -p "${LOCK%/*}"
exec 9>>"$LOCK"
flock 9
printf %s "$SUBNET" >"$STATE/subnet.env"
trap withdraw EXIT
trap exit TERM
ln -s "$STATE/subnet.env" "$SUBNET_FILE" 2>/dev/null || exit 0 # flannel was faster.
printf %s "$CONFIG" >"$CONFIG_FILE.new"
mv -f "$CONFIG_FILE.new" "$CONFIG_FILE"
echo "pods are held until flannel has created its tunnel"
wait_until has_tunnel "$PATIENCE" 0.03 || exit 0
# A Node does not depend on these programs, so one that fails must not hold the pods forever.
wait_until has_tables "$TABLE_PATIENCE" 0.05 || echo "some of these nftables tables are missing: $TABLES"
echo "pods may start"
