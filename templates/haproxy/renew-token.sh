#!/bin/sh
# Written by kubeboot. A dedicated load balancer is not a Node, so it reads the API with a ServiceAccount token. This
# script replaces the token once it is an hour old.
set -eu
umask 077
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

state=${KUBEBOOT_BACKENDS_STATE:-/run/kubeboot-backends}
kubectl=${KUBEBOOT_BACKENDS_KUBECTL:-kubectl}
token=$KUBEBOOT_BACKENDS_TOKEN

[ -n "$(find "$token" -mmin +60 2>/dev/null)" ] || exit 0
if "$kubectl" --kubeconfig "$KUBEBOOT_BACKENDS_KUBECONFIG" --cache-dir "$state/cache" --request-timeout=8s \
  create token kubeboot-load-balancer --namespace kube-system --duration="${KUBEBOOT_BACKENDS_TOKEN_HOURS}h" \
  >"$token.new" && sync "$token.new"; then
  mv "$token.new" "$token"
else
  rm -f "$token.new"
  echo "the token could not be renewed, so the current one is kept" >&2
fi
