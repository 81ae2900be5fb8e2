#!/bin/sh
# Written by kubeboot. Readmits a removed Node after a bootstrap token has obtained a new certificate for its name.
# `kubeadm join` needs this, because it does not know the admission policy that `kubeboot node remove` creates.
#
#   approver-readmit.sh REQUEST_TIME BASE64_CERTIFICATE
# shellcheck source=approver-common.sh
. "${0%/*}/approver-common.sh"

as_number() { echo "$1" | tr -cd 0-9; }

node=$(echo "$2" | base64 -d | openssl x509 -noout -subject -nameopt RFC2253 |
  sed -n 's/^subject= *CN=system:node:\([a-z0-9.-]*\),O=system:nodes$/\1/p')
[ -n "$node" ] || exit 0
policy=validatingadmissionpolicies/kubeboot-removed-$node
removed=$(admin get "$policy" --ignore-not-found -o 'jsonpath={.metadata.creationTimestamp}') || exit
if [ -n "$removed" ] && [ "$(as_number "$1")" -ge "$(as_number "$removed")" ]; then
  admin delete "$policy" --ignore-not-found --wait=false >/dev/null || exit
  echo "readmitted $node, which has joined with a bootstrap token"
fi
