#!/bin/sh
# Keeps this Node's addresses in the status of the Service envoy-nodes.
# The Service's annotation has one NODE=ADDRESS entry per address, and its status follows from these entries.
# Each Node replaces its own entries, and drops those of Nodes that have left. Admission policies refuse anything else.
set -eu

api() { timeout 20 /host/bin/kubectl --cache-dir /tmp/cache --namespace projectcontour "$@"; }

own_entries() {
  ip -o address show | awk -v node="$NODE" -v families="^($FAMILIES)$" -v reserved="$RESERVED" -v max="$MAX_ADDRESSES" '
    function binary(number, width,   text) {
      for (; width > 0; width--) { text = (number % 2) text; number = int(number / 2) }
      return text
    }
    function bits(address,   parts, count, i, j, text, tail) {
      if (address !~ /:/) {
        split(address, parts, ".")
        for (i = 1; i <= 4; i++) text = text binary(parts[i], 8)
        return "4" text
      }
      count = split(address, parts, ":")
      for (i = 1; i <= count; i++) {
        if (parts[i] == "") { text = text tail; tail = ""; continue }
        parts[i] = substr("0000", length(parts[i]) + 1) tolower(parts[i])
        for (j = 1; j <= 4; j++) tail = tail binary(index("123456789abcdef", substr(parts[i], j, 1)), 4)
      }
      return "6" text binary(0, 128 - length(text tail)) tail
    }
    function is_reserved(address,   ranges, range, i) {
      for (i = split(reserved, ranges, " "); i > 0; i--) {
        split(ranges[i], range, "/")
        if (index(bits(address), substr(bits(range[1]), 1, range[2] + 1)) == 1) return 1
      }
      return 0
    }
    $2 ~ /^(br-[0-9a-f]+$|cali|cilium|cni|docker|flannel|kube-|lx[cd]|nodelocaldns|podman|tunl|veth|virbr|vxlan)/ { next }
    $3 == "inet6" && / (secondary|temporary) / { next }
    $3 ~ families && / scope global / { sub("/.*", "", $4); if (!is_reserved($4) && ++found <= max) print node "=" $4 }'
}

other_entries() { # ENTRIES NODES
  printf '%s\n' "$2" "$1" | awk -F '[ =]' -v own="$NODE" '!/=/ { exists[$1] } /=/ && $1 != own && $1 in exists'
}

require_free_ports() {
  used=$(netstat -ltn | awk '$4 ~ /:(80|443)$/ && $4 !~ /^((::ffff:)?127\.|::1:)/ { print $4; exit }')
  [ -n "$used" ] || return 0
  echo "a process on $NODE listens on $used; stop it, or exclude this Node with the option nodes" |
    tee /dev/termination-log
  exit 1
}

patch() { # VERSION ENTRIES ADDRESSES; the version makes it fail if another Node has written since
  ingress=$(for ip in $3; do printf '{"ip": "%s", "ipMode": "VIP"},' "$ip"; done)
  api patch service envoy-nodes --subresource status --type merge --patch "{
    \"metadata\": {\"resourceVersion\": \"$1\", \"annotations\": {\"kubeboot.io/addresses\": \"$2\"}},
    \"status\": {\"loadBalancer\": {\"ingress\": [${ingress%,}]}}}"
}

publish() { # OWN_ENTRIES
  fields='{.metadata.resourceVersion};{.metadata.annotations.kubeboot\.io/addresses};{.status..ip}'
  live=$(api get service envoy-nodes --output "jsonpath=$fields") || return
  nodes=$(api get nodes --selector "$SELECTOR" --no-headers) || return
  entries=$(echo "$live" | cut -d ';' -f 2 | tr ' ' '\n')
  # A web server that is installed later must not take a running site down.
  echo "$entries" | cut -d = -f 1 | grep -qxF "$NODE" || require_free_ports
  entries=$({ echo "$1"; other_entries "$entries" "$nodes"; } | sort -u | xargs)
  addresses=$(for entry in $PUBLIC $entries; do echo "${entry#*=}"; done | awk '!seen[$0]++' | xargs)
  [ "${live#*;}" = "$entries;$addresses" ] || patch "${live%%;*}" "$entries" "$addresses"
}

while :; do
  own=$(own_entries)
  if publish "$own"; then
    touch /tmp/published
    for _ in $(seq 20); do
      sleep 3
      [ "$(own_entries)" = "$own" ] || break
    done
  else
    rm -f /tmp/published
    # Nodes that start together must not keep colliding.
    # shellcheck disable=SC3028 # BusyBox has RANDOM
    sleep $((1 + RANDOM % 5))
  fi
done
