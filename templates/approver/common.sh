# Written by kubeboot. The settings that the scripts of kubeboot-approver.service share.
set -u
umask 077
LC_ALL=C
PATH=${KUBEBOOT_APPROVER_PATH:-/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin}
export LC_ALL PATH

kubeconfig=${KUBEBOOT_APPROVER_KUBECONFIG:-/etc/kubernetes/admin.conf}
server=${KUBEBOOT_APPROVER_SERVER:-}
work=${RUNTIME_DIRECTORY:-/run/kubeboot-approver}

# Runs kubectl as the administrator, against this machine's API server. GOGC saves a fifth of its start.
admin() {
  GOGC=400 kubectl --kubeconfig "$kubeconfig" ${server:+--server "$server"} \
    --cache-dir "$work/cache" --request-timeout 10s "$@"
}
