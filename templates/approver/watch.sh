#!/bin/sh
# Written by kubeboot. Watches CertificateSigningRequests, and starts another script for each one that needs action:
#
#   a pending request for a serving certificate       approver-review.sh
#   a certificate issued to a bootstrap token         approver-readmit.sh, then approver-spread-dns.sh
scripts=${0%/*}
# shellcheck source=approver-common.sh
. "$scripts/approver-common.sh"

identity=${KUBEBOOT_APPROVER_IDENTITY:-/var/lib/kubelet/pki/kubelet-client-current.pem}
authority=${KUBEBOOT_APPROVER_AUTHORITY:-/etc/kubernetes/pki/ca.crt}

# Prints "NAME" for the first kind of request, and "/joined UID TIME CERTIFICATE" for the second. Names have no slash.
# shellcheck disable=SC2016 # This is a Go template.
summary='{{$request := .}}{{if eq .spec.signerName "kubernetes.io/kubelet-serving"}}
    {{- if not .status.conditions}}{{urlquery .metadata.name}}{{"\n"}}{{end}}
  {{- else if and (eq .spec.signerName "kubernetes.io/kube-apiserver-client-kubelet") .status.certificate}}
    {{- range .spec.groups}}{{if eq . "system:bootstrappers" -}}
      /joined {{$request.metadata.uid}} {{$request.metadata.creationTimestamp}} {{$request.status.certificate}}{{"\n"}}
    {{- end}}{{end}}
  {{- end}}'

list_requests() {
  admin --request-timeout 60s get certificatesigningrequests -o "go-template={{range .items}}$summary{{end}}"
}

# Prints the existing requests, and then new ones.
watch_requests() { # SECONDS
  timeout "$1" kubectl --kubeconfig "$kubeconfig" ${server:+--server "$server"} --cache-dir "$work/cache" \
    get certificatesigningrequests --watch -o "go-template=$summary" &
  echo $! >"$work/watch"
  wait
}

handle_join() { # UID TIME CERTIFICATE
  [ ! -e "$work/joined-$1" ] || return 0
  /bin/sh "$scripts/approver-readmit.sh" "$2" "$3" || return
  : >"$work/joined-$1"
  # This script is not installed if the user manages DNS.
  if [ -e "$scripts/approver-spread-dns.sh" ]; then /bin/sh "$scripts/approver-spread-dns.sh" & fi
}

# Reads summaries, and fails at the first request that must be retried.
handle_requests() {
  while read -r name uid created certificate; do
    case $name${uid:+ } in
      "/joined ") handle_join "$uid" "$created" "$certificate" </dev/null || return ;;
      "" | [!a-z0-9]* | *[!a-z0-9.-]*) ;; # No kubelet uses such a name.
      *) /bin/sh "$scripts/approver-review.sh" "$name" </dev/null || return ;;
    esac
  done
}

# Prints the HTTP response to a request with the kubelet's credentials. An idle openssl needs a fraction of kubectl's
# memory. Its responses only wake the main loop; no decision depends on them.
http_get() { # SECONDS QUERY
  printf 'GET /apis/certificates.k8s.io/v1/certificatesigningrequests?%s HTTP/1.0\r\nHost: kubernetes\r\n\r\n' "$2" |
    timeout "$1" openssl s_client -quiet -connect "${server#https://}" -cert "$identity" -key "$identity" \
      -CAfile "$authority" -partial_chain -verify_hostname kubernetes -verify_return_error 2>/dev/null &
  echo $! >"$work/watch"
  wait $! 2>/dev/null
}

end_watch() { kill "$(cat "$work/watch")" 2>/dev/null; }

# The list's resourceVersion precedes those of its items.
current_version() {
  [ -z "$server" ] || http_get 10 limit=1 | grep -o '"resourceVersion":"[0-9]*"' | sed -n '1s/[^0-9]//gp'
}

# Matches the events of the two kinds. Each of the others would cost a run of kubectl while a machine joins.
events='^\{"type":"(ADDED".*/kubelet-serving"|(ADDED|MODIFIED)".*-client-kubelet".*"certificate":)'

# Fails if no request needs action in time.
await_change() { # SECONDS VERSION
  http_get "$1" "watch=true&resourceVersion=$2" | { grep -Eq "$events" && { end_watch || :; }; }
}

# A refused request is retried sooner, because an administrator may correct the cause.
interval() {
  if [ -e "$work/refused" ]; then echo 15; else echo 300; fi
}

mkdir -p "$work" || exit 1
last_error=
while :; do
  seconds=$(interval) pause=5
  rm -f "$work/refused"
  version=$(current_version) # This is read before the list, so that no change is missed.
  if [ -z "$version" ]; then # The kubelet's certificate may have expired.
    watch_requests "$seconds" 2>"$work/error" | { handle_requests || end_watch; }
  elif list_requests >"$work/list" 2>"$work/error" && handle_requests <"$work/list"; then
    if await_change "$(interval)" "$version"; then pause=0; fi
  fi
  [ -z "${KUBEBOOT_APPROVER_ONCE:-}" ] || exit 0
  error=$(cat "$work/error")
  [ "$error" = "$last_error" ] || echo "${error:-the API server responds again}" >&2
  last_error=$error
  sleep "$pause"
done
