#!/bin/sh
# Written by kubeboot. If all CoreDNS pods run on one Node, waits ten minutes for a second Node, and deletes one pod.
# A joining worker cannot do this, because a bootstrap token may not delete pods. Like the step dns/spread, this script
# selects the last pod by name, so that both together still move only one.
# shellcheck source=approver-common.sh
. "${0%/*}/approver-common.sh"

# Prints "POD NODE" if there are several pods, and all of them are on one Node.
crowded_pod() {
  admin -n kube-system get pods -l k8s-app=kube-dns \
    --field-selector status.phase!=Succeeded,status.phase!=Failed -o 'go-template={{range .items}}
    {{- if not .metadata.deletionTimestamp}}{{.metadata.name}} {{or .spec.nodeName ""}}{{"\n"}}{{end}}{{end}}' |
    sort | awk '$2 == "" || (NR > 1 && $2 != node) { apart = 1 } { node = $2; last = $0 }
      END { if (NR < 2 || apart) exit 1; print last }'
}

# Succeeds if another Node is Ready, and has no taint that would exclude the pod.
has_other_node() { # NODE
  admin get nodes -l kubernetes.io/os=linux -o 'go-template={{range .items}}{{.metadata.name}}
    {{- range .status.conditions}}{{if eq .type "Ready"}} {{.status}}{{end}}{{end}}
    {{- range .spec.taints}}{{if ne .key "CriticalAddonsOnly"}} tainted{{end}}{{end}}{{"\n"}}{{end}}' |
    awk -v own="$1" '$1 != own && $2 == "True" && NF == 2 { found = 1 } END { exit !found }'
}

sleep "${KUBEBOOT_APPROVER_DNS_DELAY:-10}" # The new Node's kubelet and pod network have yet to start.
exec 9>"$work/spread-dns"
flock -w 600 9 || exit 0
crowded=$(crowded_pod) || exit 0
tries=${KUBEBOOT_APPROVER_DNS_TRIES:-300}
until has_other_node "${crowded#* }"; do
  tries=$((tries - 1))
  [ "$tries" -gt 0 ] || exit 0
  sleep 2
done
crowded=$(crowded_pod) || exit 0
admin -n kube-system delete pod "${crowded% *}" --ignore-not-found --wait=false >/dev/null &&
  echo "deleted the pod ${crowded% *}, because all CoreDNS pods were on ${crowded#* }"
