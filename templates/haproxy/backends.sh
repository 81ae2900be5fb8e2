#!/bin/sh
# Written by kubeboot. Updates haproxy's list of servers from the EndpointSlice of the Service `kubernetes`.
# A new API server is added at once. One that is no longer listed is removed after an hour, so that a machine can still
# find the cluster after an outage. If the API does not respond or lists no server, nothing changes.
set -eu
LC_ALL=C
export LC_ALL
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin${KUBEBOOT_BACKENDS_PATH:+:$KUBEBOOT_BACKENDS_PATH}

dir=${KUBEBOOT_BACKENDS_DIR:-/etc/kubernetes/haproxy}
state=${KUBEBOOT_BACKENDS_STATE:-/run/kubeboot-backends}
kubeconfig=${KUBEBOOT_BACKENDS_KUBECONFIG:-/etc/kubernetes/kubelet.conf}
proc=${KUBEBOOT_BACKENDS_PROC:-/proc}
kubectl=${KUBEBOOT_BACKENDS_KUBECTL:-kubectl}
others=${KUBEBOOT_BACKENDS_OTHERS:-}
identity=${KUBEBOOT_BACKENDS_IDENTITY:-/var/lib/kubelet/pki/kubelet-client-current.pem}
authority=${KUBEBOOT_BACKENDS_AUTHORITY:-/etc/kubernetes/pki/ca.crt}
keep=3600
base=$dir/haproxy.base.cfg
config=$dir/haproxy.cfg
now=${KUBEBOOT_BACKENDS_NOW:-$(date +%s)}

[ -f "$base" ] && [ -f "$config" ] || exit 0
mkdir -p "$state"
umask 022

# Prints the ADDRESS:PORT of each API server that the cluster lists.
listed_servers() {
  "$kubectl" --kubeconfig "$kubeconfig" --cache-dir "$state/cache" --request-timeout=8s \
    get endpointslices.discovery.k8s.io kubernetes --namespace default \
    -o 'jsonpath={range .endpoints[*]}{.addresses[0]} {end}:{.ports[0].port}' |
    awk -F' :' 'NF == 2 && $2 ~ /^[0-9]+$/ {
      n = split($1, a, " ")
      for (i = 1; i <= n; i++) if (a[i] ~ /:/) print "[" a[i] "]:" $2; else if (a[i] ~ /^[0-9.]+$/) print a[i] ":" $2
    }' | sort -u
}

# Prints the EndpointSlice with a fraction of kubectl's processor time. It only tells whether kubectl needs to run.
preview() {
  [ -r "$identity" ] || return
  endpoint=$(sed -n 's|^ *server: https://||p' "$kubeconfig")
  [ -n "$endpoint" ] || return
  printf 'GET /apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes HTTP/1.0\r\nHost: kubernetes\r\n\r\n' |
    timeout 2 openssl s_client -quiet -connect "$endpoint" -cert "$identity" -key "$identity" \
      -CAfile "$authority" -partial_chain -verify_hostname kubernetes -verify_return_error |
    grep -F '"kind":"EndpointSlice"'
}

servers() { awk '$1 == "server" { print $3 }' "$config"; }

# Prints the listed servers, and the configured ones that have been missing for less than an hour.
wanted_servers() {
  : >"$state/missing.new"
  servers | while read -r server; do
    if grep -qxF "$server" "$state/live"; then
      continue
    fi
    since=$(awk -v s="$server" '$1 == s { print $2 }' "$state/missing" 2>/dev/null || true)
    since=${since:-$now}
    if [ $((now - since)) -lt "$keep" ]; then
      echo "$server"
      echo "$server $since" >>"$state/missing.new"
    fi
  done >"$state/kept"
  mv "$state/missing.new" "$state/missing"
  sort -u "$state/live" "$state/kept"
}

# Prints haproxy's line for each server. On a control plane, all servers except its own are marked as backups.
server_lines() {
  # The only server gets more time, because a slow API server is better than none.
  # An interval that --timeout-scale has made longer is kept.
  [ "$(wc -l <"$state/wanted")" -ne 1 ] || awk '$1 == "timeout" && $2 == "check" { ms = $3 * ($3 ~ /ms$/ ? 1 : 1000) }
    END { print "    default-server fall 10" (ms > 5000 ? "" : " inter 5s") }' "$base"
  own=$(awk '$1 == "server" && $4 == "" { print $3 }' "$config")
  while read -r server; do
    mark=$others
    for mine in $own; do
      [ "$server" != "$mine" ] || mark=
    done
    echo "    server $(echo "$server" | tr -d '[]') $server${mark:+ $mark}"
  done
}

# Prints the PID of haproxy's master process, whose parent is not another haproxy with the same configuration.
master_pid() {
  ours=" "
  for place in "$proc"/[0-9]*; do
    case $(tr '\0' ' ' 2>/dev/null <"$place/cmdline") in
      haproxy\ *"-f $config "*) ours="$ours${place##*/} " ;;
    esac
  done
  for pid in $ours; do
    parent=$(awk '/^PPid:/ { print $2 }' "$proc/$pid/status" 2>/dev/null) || continue
    case $ours in
      *" $parent "*) ;;
      *) echo "$pid" ;;
    esac
  done
}

# Succeeds if the process started after the last change of the configuration. Field 22 is a start time in hundredths of a
# second, and awk's own stands for the present.
is_newer() { # PID
  awk -v changed="$(stat -L -c %.3Z "$config")" -v now="$(date +%s.%N)" '{ started[NR] = $22 }
    END { exit !(NR == 2 && changed > 0 && (started[2] - started[1] + 2) / 100 < now - changed) }' \
    "$proc/$1/stat" "$proc/self/stat" 2>/dev/null
}

# Reloads each configuration once, and sets `sum`. If haproxy is not running, it reads the file when it starts.
reload() {
  sum=$(cksum <"$config")
  [ "$sum" != "$(cat "$state/loaded" 2>/dev/null || true)" ] || return 0
  pids=$(master_pid)
  [ -n "$pids" ] || return 0
  for pid in $pids; do
    # A needless first reload would leave a worker of 14 MiB behind for as long as the kubelet stays connected.
    if [ ! -e "$state/loaded" ] && is_newer "$pid"; then continue; fi
    ${KUBEBOOT_BACKENDS_KILL:-kill} -USR2 "$pid"
  done
  echo "$sum" >"$state/loaded"
}

unchanged() {
  echo "$1; nothing changed" >&2
  exit 0
}

reload # The API may be reachable only with a configuration that kubeboot has just repaired.
slice=$(preview 2>/dev/null) || slice=
if [ -n "$slice" ] && [ ! -s "$state/missing" ] && [ "$sum $slice" = "$(cat "$state/applied" 2>/dev/null)" ]; then
  exit 0
fi
listed_servers >"$state/live.new" || unchanged "the API does not respond"
[ -s "$state/live.new" ] || unchanged "the cluster lists no API server"
mv "$state/live.new" "$state/live"
wanted_servers >"$state/wanted"
{
  cat "$base"
  server_lines <"$state/wanted"
} >"$dir/.haproxy.cfg.new"
if [ "$(servers | sort)" != "$(sort "$state/wanted")" ]; then
  chmod 644 "$dir/.haproxy.cfg.new"
  sync "$dir/.haproxy.cfg.new" 2>/dev/null || true
  mv "$dir/.haproxy.cfg.new" "$config"
  echo "servers: $(tr '\n' ' ' <"$state/wanted")"
else
  rm -f "$dir/.haproxy.cfg.new"
fi
reload
printf '%s\n' "$sum $slice" >"$state/applied"
